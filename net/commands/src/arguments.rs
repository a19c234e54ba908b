//! Reads the arguments that many commands have: words, numbers and times.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::{Deadline, number};

pub(crate) type Parsed<T> = Result<T, CommandError>;

/// An argument as an integer.
///
/// # Errors
/// It is not one.
pub fn integer(text: &[u8]) -> Parsed<i64> {
    number::parse_i64(text).ok_or(CommandError::NotAnInteger)
}

/// Whether `word` is `option` in any case. `option` is written in capitals.
#[inline]
pub fn is<const N: usize>(word: &[u8], option: &[u8; N]) -> bool {
    let Ok(word) = <&[u8; N]>::try_from(word) else {
        return false;
    };
    // Small letters and capitals differ in one bit, which counts in other characters.
    word.iter().zip(option).all(|(byte, wanted)| {
        let case_bit = if wanted.is_ascii_uppercase() { 0x20 } else { 0 };
        (byte ^ wanted) & !case_bit == 0
    })
}

/// The number of a database. As in Redis, a text that is no integer and an integer beyond 32 bits are
/// different errors.
pub(crate) fn database(text: &[u8]) -> Parsed<i32> {
    let index = number::parse_i64(text).ok_or(CommandError::NotAnInteger)?;
    i32::try_from(index).map_err(|_| CommandError::NotAnI32)
}

/// The unit of an expire time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// 1,000 ms.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// Where an expire time counts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clock {
    /// The moment of execution.
    FromNow,
    /// The Unix epoch.
    Unix,
}

/// Redis refuses a relative time that overflows when the present time is added. So this much room is kept
/// below `i64::MAX`: until 2039 no accepted time overflows.
const UNIX_MS_ROOM: i64 = 1 << 41;

/// Reads an expire time, which may be negative.
pub(crate) fn deadline(
    name: &'static str,
    text: &[u8],
    unit: Unit,
    clock: Clock,
) -> Parsed<Deadline> {
    let number = number::parse_i64(text).ok_or(CommandError::NotAnInteger)?;
    let ms = match unit {
        Unit::Seconds => number.checked_mul(1000),
        Unit::Milliseconds => Some(number),
    };
    match (ms, clock) {
        (Some(ms), Clock::Unix) => Ok(Deadline::AtUnix { ms }),
        (Some(ms), Clock::FromNow) if ms <= i64::MAX - UNIX_MS_ROOM => Ok(Deadline::In { ms }),
        _ => Err(CommandError::InvalidExpireTime(name)),
    }
}

/// Reads an expire time, which must be positive.
pub(crate) fn positive_deadline(
    name: &'static str,
    text: &[u8],
    unit: Unit,
    clock: Clock,
) -> Parsed<Deadline> {
    let deadline = deadline(name, text, unit, clock)?;
    let (Deadline::In { ms } | Deadline::AtUnix { ms }) = deadline;
    if ms > 0 {
        Ok(deadline)
    } else {
        Err(CommandError::InvalidExpireTime(name))
    }
}

/// The option that names a unit and a clock: EX, PX, EXAT or PXAT.
#[inline]
pub(crate) fn expiry_option(word: &[u8]) -> Option<(Unit, Clock)> {
    if is(word, b"EX") {
        Some((Unit::Seconds, Clock::FromNow))
    } else if is(word, b"PX") {
        Some((Unit::Milliseconds, Clock::FromNow))
    } else if is(word, b"EXAT") {
        Some((Unit::Seconds, Clock::Unix))
    } else if is(word, b"PXAT") {
        Some((Unit::Milliseconds, Clock::Unix))
    } else {
        None
    }
}

/// EX, PX, EXAT or PXAT and its argument, which is parsed after all options.
#[derive(Clone, Copy)]
pub(crate) struct Time<'a> {
    text: &'a [u8],
    unit: Unit,
    clock: Clock,
}

/// Reads `option` as one that sets a time. It may repeat the `earlier` one, but not follow another one.
pub(crate) fn time_option<'a>(
    option: &[u8],
    earlier: Option<Time<'_>>,
    rest: &mut std::slice::Iter<'_, &'a [u8]>,
) -> Parsed<Time<'a>> {
    let (unit, clock) = expiry_option(option).ok_or(CommandError::Syntax)?;
    if earlier.is_some_and(|time| (time.unit, time.clock) != (unit, clock)) {
        return Err(CommandError::Syntax);
    }
    let text = rest.next().copied().ok_or(CommandError::Syntax)?;
    Ok(Time { text, unit, clock })
}

impl Time<'_> {
    pub(crate) fn deadline(self, name: &'static str) -> Parsed<Deadline> {
        positive_deadline(name, self.text, self.unit, self.clock)
    }
}
