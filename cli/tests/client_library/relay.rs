//! Relays data between two streams, chunk by chunk.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The direction in which a chunk travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the first stream to the second.
    There,
    /// From the second to the first.
    Back,
}

/// Delays or rejects chunks.
pub(crate) trait Gate {
    /// Delays a chunk of `count` bytes as needed, then returns whether to forward it. `count` is 0 at the end of the
    /// source stream.
    fn may_pass(&self, direction: Direction, count: usize) -> impl Future<Output = bool> + Send;
}

/// Forwards data both ways until a stream ends or the gate rejects a chunk.
pub(crate) async fn relay(first: TcpStream, second: TcpStream, gate: &impl Gate) {
    let (from_first, to_first) = first.into_split();
    let (from_second, to_second) = second.into_split();
    // When either direction ends, both streams are dropped and thus closed.
    tokio::select! {
        _ = pass(from_first, to_second, Direction::There, gate) => {}
        _ = pass(from_second, to_first, Direction::Back, gate) => {}
    }
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    direction: Direction,
    gate: &impl Gate,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = from.read(&mut buffer).await.unwrap_or(0);
        if !gate.may_pass(direction, count).await || count == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..count]).await?;
    }
}
