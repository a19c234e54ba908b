//! Typed commands on hashes, sets, sorted sets and lists.

mod hash;
mod list;
mod set;
mod sorted_set;

use bytes::Bytes;

pub use hash::Hash;
pub use list::List;
pub use set::Set;
pub use sorted_set::SortedSet;

use crate::client::Client;
use crate::command::Command;
use crate::commands::unexpected;
use crate::error::Result;
use crate::value::Value;

/// A command whose reply is a `T`. The methods of [`Hash`](struct@Hash), [`Set`], [`SortedSet`] and [`List`]
/// make one, and [`Client::call`] or [`blocking::Client::call`](crate::blocking::Client::call) executes it.
///
/// Pushes, pops and increments are never executed twice. Other writes are retried, so the count that they
/// return may miss what the first attempt did.
///
/// ```no_run
/// # async fn example(client: fulmar_client::Client) -> fulmar_client::Result<()> {
/// use fulmar_client::{Hash, SortedSet};
///
/// let user = Hash::new("user:7");
/// client.call(user.set([("name", "alice"), ("city", "Oslo")])).await?;
/// assert_eq!(client.call(user.len()).await?, 2);
///
/// let scores = SortedSet::new("scores");
/// client.call(scores.increment("alice", 1.5)).await?;
/// let best = client.call(scores.highest(10)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a client has to execute it"]
pub struct Call<T> {
    command: Command,
    convert: fn(Value) -> Converted<T>,
}

/// A `T`, or the part of the reply that has another type.
type Converted<T> = std::result::Result<T, Value>;

impl<T> Call<T> {
    fn new(command: Command, convert: fn(Value) -> Converted<T>) -> Self {
        Self { command, convert }
    }
}

/// For [`Pipeline::command`](crate::Pipeline::command).
impl<T> From<Call<T>> for Command {
    fn from(call: Call<T>) -> Self {
        call.command
    }
}

impl Client {
    /// Executes a command on a hash, a set, a sorted set or a list.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). If the key has another type, the server's error has the code `WRONGTYPE`.
    pub async fn call<T>(&self, call: Call<T>) -> Result<T> {
        let kind = call.command.kind();
        let reply = self.command(call.command).await?;
        (call.convert)(reply).map_err(|value| unexpected(&value, kind))
    }
}

/// One step of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// What this step found. An element that exists during the whole scan is in at least one page.
    pub elements: Vec<T>,
    /// The cursor of the next step, or `None` after the last one.
    pub next: Option<u64>,
}

fn with_arguments<A: AsRef<[u8]>>(
    command: Command,
    arguments: impl IntoIterator<Item = A>,
) -> Command {
    arguments.into_iter().fold(command, Command::arg)
}

/// A scan reads at the primary, since a cursor is valid at one node only.
fn scan(name: &str, key: &[u8], cursor: u64, count: usize) -> Command {
    let command = Command::read(name).key(key).at_primary();
    let command = command.arg(itoa::Buffer::new().format(cursor));
    command.arg("COUNT").integer(signed(count.max(1)))
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn count(value: Value) -> Converted<usize> {
    let number = value.into_integer()?;
    usize::try_from(number).map_err(|_| Value::Integer(number))
}

fn flag(value: Value) -> Converted<bool> {
    Ok(value.into_integer()? != 0)
}

fn bytes(value: Value) -> Converted<Bytes> {
    value.into_bytes()?.ok_or(Value::Null)
}

/// A number that the server sends as text.
fn parsed<T: std::str::FromStr>(value: Value) -> Converted<T> {
    let text = bytes(value)?;
    let number = std::str::from_utf8(&text).ok();
    let number = number.and_then(|text| text.parse().ok());
    number.ok_or(Value::Bytes(text))
}

fn optional<T>(value: Value, convert: fn(Value) -> Converted<T>) -> Converted<Option<T>> {
    match value {
        Value::Null => Ok(None),
        value => convert(value).map(Some),
    }
}

/// The elements of an array. Null has none.
fn elements(value: Value) -> Converted<Vec<Bytes>> {
    let array = optional(value, Value::into_array)?.unwrap_or_default();
    array.into_iter().map(bytes).collect()
}

/// An array of names that are each followed by a value or a score.
fn pairs<T>(value: Value, second: fn(Value) -> Converted<T>) -> Converted<Vec<(Bytes, T)>> {
    let mut values = value.into_array()?.into_iter();
    let mut pairs = Vec::with_capacity(values.len() / 2);
    while let Some(name) = values.next() {
        pairs.push((bytes(name)?, second(values.next().ok_or(Value::Null)?)?));
    }
    Ok(pairs)
}

fn page<T>(value: Value, convert: fn(Value) -> Converted<Vec<T>>) -> Converted<Page<T>> {
    let [cursor, elements] = value.into_array()?.try_into().map_err(Value::Array)?;
    Ok(Page {
        elements: convert(elements)?,
        next: Some(parsed(cursor)?).filter(|&cursor| cursor != 0),
    })
}
