//! A write whose connection breaks is executed once.

use fulmar_client::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::cluster::{Lone, runtime};

/// A write that a proxy has kept, and its connection to the server.
type Kept = (Vec<u8>, TcpStream);

/// Ends the connection, for the client only, at the first write of `old` and at each reply of 7.
async fn proxy(mut client: TcpStream, server: String, kept: mpsc::Sender<Kept>) -> Option<()> {
    let mut server = TcpStream::connect(server).await.ok()?;
    loop {
        let (mut request, mut reply) = (Vec::new(), Vec::new());
        let count = tokio::select! {
            count = client.read_buf(&mut request) => count,
            count = server.read_buf(&mut reply) => count,
        };
        count.ok().filter(|&count| count > 0)?;
        if request.ends_with(b"old\r\n") && kept.capacity() > 0 {
            return kept.send((request, server)).await.ok();
        }
        if reply.ends_with(b":7\r\n") {
            return None;
        }
        server.write_all(&request).await.ok()?;
        client.write_all(&reply).await.ok()?;
    }
}

#[test]
fn a_late_write_is_not_executed_and_a_lost_reply_is_fetched() {
    let lone = Lone::start();
    runtime().block_on(async {
        let direct = Client::connect([lone.address()]).await.expect("it answers");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let (server, (sender, mut kept)) = (lone.address(), mpsc::channel(1));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(proxy(client, server.clone(), sender.clone()));
            }
        });
        let client = Client::connect([address]).await.expect("it answers");
        client.set("k", "old").await.expect("sent again");
        client.set("k", "new").await.expect("stored");
        let (request, mut server) = kept.try_recv().expect("the first attempt");
        // Either fails if the server has closed the connection.
        let _ = server.write_all(&request).await;
        let _ = server.read_u8().await;
        assert_eq!(direct.get("k").await.expect("answered"), Some("new".into()));
        assert_eq!(client.increment("n", 7).await.expect("its receipt"), 7);
        assert_eq!(direct.get("n").await.expect("answered"), Some("7".into()));
    });
}
