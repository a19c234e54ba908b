//! INCREX: an increment with bounds and a time to live, as a rate limiter needs it.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::{Attributes, Content, Expiry, KeyEvent, ValueSink};

use super::f80::{F80, NotFinite};
use super::numbers::NUMBER_BYTES_MAX;
use crate::arguments::{Time, is, time_option};
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("increx", -2), Group::String, STORES.and(FAST), Repeat::Never, Keys::first(&["RW", "access", "update"]), increment)
        .syntax("key [BYINT integer|BYFLOAT number] [LBOUND integer] [UBOUND integer] [SATURATE] \
            [(EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds) [ENX]|PERSIST]")
        .ruled_like("incrby")
        .docs("8.8.0", "O(1)", "Add to a counter, optionally with bounds for the result and a new TTL"),
];

#[derive(Default)]
struct Options<'a> {
    step: Option<&'a [u8]>,
    is_float: bool,
    lowest: Option<&'a [u8]>,
    highest: Option<&'a [u8]>,
    saturates: bool,
    time: Option<Time<'a>>,
    keeps_deadline: bool,
    persists: bool,
}

/// What INCREX needs of integers and of floats.
trait Number: Copy + PartialOrd {
    const ZERO: Self;
    const EVENT: KeyEvent;
    /// Follows the name of an argument that is no such number.
    const INVALID: &str;
    /// The error if saturating would add more than such a number can hold.
    const OVERFLOW: &str;

    fn limits() -> [Self; 2];
    fn parse(text: &[u8]) -> Option<Self>;
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn text(self) -> Vec<u8>;
    fn reply(self, reply: &mut dyn ValueSink);

    fn is_infinite(self) -> bool {
        false
    }

    fn read(name: &str, text: Option<&[u8]>, default: Self) -> Parsed<Self> {
        text.map_or(Some(default), Self::parse)
            .ok_or_else(|| CommandError::script(format!("ERR {name} {}", Self::INVALID)))
    }
}

impl Number for i64 {
    const ZERO: Self = 0;
    const EVENT: KeyEvent = KeyEvent::IncrBy;
    const INVALID: &str = "is not an integer or out of range";
    const OVERFLOW: &str = "applied increment would overflow";

    fn limits() -> [Self; 2] {
        [Self::MIN, Self::MAX]
    }

    fn parse(text: &[u8]) -> Option<Self> {
        parse_i64(text)
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn text(self) -> Vec<u8> {
        itoa::Buffer::new().format(self).into()
    }

    fn reply(self, reply: &mut dyn ValueSink) {
        reply.integer(self);
    }
}

impl Number for F80 {
    const ZERO: Self = Self::ZERO;
    const EVENT: KeyEvent = KeyEvent::IncrByFloat;
    const INVALID: &str = "is not a valid float";
    const OVERFLOW: &str = "applied increment would be Infinity";

    fn limits() -> [Self; 2] {
        [Self::max().negated(), Self::max()]
    }

    fn parse(text: &[u8]) -> Option<Self> {
        match Self::parse(text) {
            Err(NotFinite::Infinite) if text.starts_with(b"-") => Some(Self::INFINITY.negated()),
            Err(NotFinite::Infinite) => Some(Self::INFINITY),
            parsed => parsed.ok(),
        }
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.add(other).ok()
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.plus(other.negated())
    }

    fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.format(&mut text);
        text
    }

    fn reply(self, reply: &mut dyn ValueSink) {
        reply.double(&String::from_utf8_lossy(&self.text()));
    }

    fn is_infinite(self) -> bool {
        Self::is_infinite(self)
    }
}

fn increment(call: &mut Call<'_>) -> Replied {
    let options = Options::parse(&call.args[2..])?;
    match options.step.filter(|_| options.is_float).map(F80::parse) {
        None => options.apply::<i64>(call),
        Some(Err(NotFinite::Infinite)) => {
            Err(CommandError::Other("BYFLOAT increment cannot be Infinity"))
        }
        Some(_) => options.apply::<F80>(call),
    }
}

impl<'a> Options<'a> {
    fn parse(words: &[&'a [u8]]) -> Parsed<Self> {
        let (mut options, mut words) = (Self::default(), words.iter());
        while let Some(word) = words.next() {
            let mut fill = |place: &mut Option<_>| {
                Parsed::Ok(
                    place
                        .replace(*words.next().ok_or(CommandError::Syntax)?)
                        .is_some(),
                )
            };
            options.is_float |= is(word, b"BYFLOAT");
            let is_repeated = match word {
                _ if is(word, b"BYINT") || is(word, b"BYFLOAT") => fill(&mut options.step)?,
                _ if is(word, b"LBOUND") => fill(&mut options.lowest)?,
                _ if is(word, b"UBOUND") => fill(&mut options.highest)?,
                _ if is(word, b"SATURATE") => std::mem::replace(&mut options.saturates, true),
                _ if is(word, b"ENX") => std::mem::replace(&mut options.keeps_deadline, true),
                _ if is(word, b"PERSIST") => std::mem::replace(&mut options.persists, true),
                _ => options
                    .time
                    .replace(time_option(word, None, &mut words)?)
                    .is_some(),
            };
            if is_repeated || options.persists && (options.keeps_deadline || options.time.is_some())
            {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    fn apply<N: Number>(&self, call: &mut Call<'_>) -> Replied {
        let (step, [min, max]) = (
            N::read("Increment", self.step.or(Some(b"1")), N::ZERO)?,
            N::limits(),
        );
        let (lowest, highest) = (
            N::read("LBOUND", self.lowest, min)?,
            N::read("UBOUND", self.highest, max)?,
        );
        let expiry = match self.time {
            _ if lowest > highest => {
                return Err(CommandError::Other("LBOUND can't be greater than UBOUND"));
            }
            Some(time) => call.keys.expiry_at(time.deadline(call.name)?),
            None if self.keeps_deadline => {
                return Err(CommandError::Other("ENX flag requires an expiration"));
            }
            None if self.persists => Expiry::Never,
            None => Expiry::Keep,
        };
        let mut entry = call.keys.entry(call.args[1]);
        let text = entry.use_string()?.map(|value| {
            if value.len() <= NUMBER_BYTES_MAX {
                value.to_vec()
            } else {
                Vec::new()
            }
        });
        let old = N::read("value", text.as_deref(), N::ZERO)?;
        if old.is_infinite() {
            return Err(CommandError::Other("value cannot be Infinity"));
        }
        let new = match old.plus(step) {
            Some(sum) if (lowest..=highest).contains(&sum) => sum,
            _ if !self.saturates => return reply([old, N::ZERO], call),
            sum if sum.map_or(step < N::ZERO, |sum| sum < lowest) => lowest,
            _ => highest,
        };
        let applied = new.minus(old).ok_or(CommandError::Other(N::OVERFLOW))?;
        let head = entry.head()?.filter(|head| !head.attributes.is_hidden());
        let attributes =
            Attributes::with_flags(head.map_or(0, |head| head.attributes.client_flags));
        let had_deadline = head.is_some_and(|head| head.deadline.is_some());
        let expiry = if self.keeps_deadline && had_deadline {
            Expiry::Keep
        } else {
            expiry
        };
        entry.store_item(
            Content::Bytes(&new.text()),
            (expiry, attributes),
            Some(N::EVENT),
        )?;
        match expiry {
            Expiry::At(_) => entry.report(KeyEvent::Expire),
            Expiry::Never if had_deadline => entry.report(KeyEvent::Persist),
            _ => {}
        }
        reply([new, applied], call)
    }
}

fn reply(numbers: [impl Number; 2], call: &mut Call<'_>) -> Replied {
    call.reply.array(2);
    numbers
        .into_iter()
        .for_each(|number| number.reply(call.reply));
    Ok(())
}
