//! Connects to a node, and sends the first commands.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::stream::Stream;
use crate::command::Command;
use crate::decode::{DecodeError, Decoder};
use crate::error::ConnectError;
use crate::name::Name;
use crate::options::{Login, Options};
use crate::value::Value;

/// The longest reply to the first commands, in bytes.
const REPLY_BYTES_MAX: usize = 4 * 1024;

/// Connects to an address that the name has now, and logs in. Returns the replies to `commands`, whose
/// arguments are separated by blanks.
pub(super) async fn greet(
    name: &Name,
    commands: &[&str],
    options: &Options,
) -> Result<(Stream, Vec<Value>), ConnectError> {
    let login = options.login.iter();
    let login =
        login.map(|Login { user, password }| Command::read("AUTH").arg(&**user).arg(&**password));
    let all: Vec<Command> = login.chain(commands.iter().copied().map(parse)).collect();
    let login_count = all.len() - commands.len();
    let greeted = async {
        let socket = connect(name).await.map_err(|error| failed(&error))?;
        let mut stream = Stream::begin(socket, name.text(), options).await?;
        let mut replies = exchange(&mut stream, all, login_count).await?;
        Ok((stream, replies.split_off(login_count)))
    };
    let greeted = timeout(options.connect_timeout, greeted).await;
    greeted.map_err(|_| ConnectError::TimedOut)?
}

fn parse(command: &str) -> Command {
    let mut words = command.split(' ');
    let named = Command::read(words.next().unwrap_or_default());
    words.fold(named, Command::arg)
}

/// Tries the addresses of the name, beginning with a random one. Otherwise a node that accepts connections
/// but does not answer could always be the first.
async fn connect(name: &Name) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for address in name.resolve().await? {
        match TcpStream::connect(address).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Sends commands in one write, and reads a reply to each.
async fn exchange(
    stream: &mut Stream,
    commands: Vec<Command>,
    login_count: usize,
) -> Result<Vec<Value>, ConnectError> {
    let io = |error| failed(&error);
    let count = commands.len();
    let frames = commands
        .into_iter()
        .flat_map(|one| one.into_request().frame);
    stream
        .write_all(&frames.collect::<Vec<u8>>())
        .await
        .map_err(io)?;
    stream.flush().await.map_err(io)?;
    let mut decoder = Decoder::new(REPLY_BYTES_MAX);
    let mut input = BytesMut::with_capacity(REPLY_BYTES_MAX);
    let mut replies = Vec::new();
    while replies.len() < count {
        if let Some(reply) = decoder.decode(&mut input).map_err(ConnectError::NotResp)? {
            // AUTH and the first command show a wrong or missing password, or a server that is full or busy.
            if replies.len() <= login_count && is_refusal(&reply) {
                return Err(ConnectError::Refused);
            }
            replies.push(reply);
        } else if stream.read_buf(&mut input).await.map_err(io)? == 0 {
            return Err(ConnectError::Io(io::ErrorKind::UnexpectedEof));
        }
    }
    match input.is_empty() {
        true => Ok(replies),
        false => Err(ConnectError::NotResp(DecodeError::Unasked)),
    }
}

fn failed(error: &io::Error) -> ConnectError {
    ConnectError::Io(error.kind())
}

/// Whether a reply is a real refusal. A server without a cluster answers with an error but can be used, and
/// so does one without CLUSTER PLAIN, which treats all connections as plain, or one that denies the user
/// these commands.
fn is_refusal(reply: &Value) -> bool {
    let Value::Error(error) = reply else {
        return false;
    };
    let without_cluster = b"ERR This instance has cluster support disabled";
    error.text() != without_cluster
        && error.code() != "NOPERM"
        && !error.text().starts_with(b"ERR unknown ")
}
