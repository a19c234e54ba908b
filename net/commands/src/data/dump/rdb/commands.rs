//! Turns a payload of Fulmar's DUMP into ordinary writes, for a Redis or Valkey that would not take it by RESTORE.
//!
//! They limit the length of a payload, and differ in the form of fields' deadlines.

use fulmar_protocol::CommandError;

use crate::arguments::Parsed;
use crate::data::dump::collections::for_each_timed_field;
use crate::data::dump::forms::{HASH, LIST, SET, SORTED_SET, TIMED_HASH};
use crate::data::dump::payload::{open, read_length, read_string};
use crate::data::steps::AtOnce;

/// A longer payload would hold up its target.
const RESTORED_BYTES_MAX: usize = 1 << 20;
const COMMAND_BYTES: usize = 32 << 10;

/// Whether a payload is better sent by [`as_commands`].
pub fn needs_commands(payload: &[u8]) -> bool {
    match payload.first() {
        Some(&TIMED_HASH) => true,
        Some(&(LIST | SET | HASH | SORTED_SET)) => payload.len() > RESTORED_BYTES_MAX,
        _ => false,
    }
}

/// The Unix time in milliseconds at which all elements of a payload have expired; `None` if some never do.
pub fn last_deadline(payload: &[u8]) -> Option<i64> {
    let timed = Some(payload).filter(|payload| super::is_timed_hash(payload))?;
    let ((form, mut input), mut last) = (open(timed, &mut AtOnce).ok()?, Some(0));
    for_each_timed_field(form, &mut input, &mut |_, _| Ok(()), |_, _, unix_ms| {
        last = last.filter(|_| unix_ms > 0).map(|ms| unix_ms.max(ms));
        Ok(())
    })
    .ok()?;
    last
}

/// Calls `send` with the commands that make such a value at a key that does not exist.
///
/// # Errors
/// The payload is not valid.
pub fn as_commands(key: &[u8], payload: &[u8], send: &mut dyn FnMut(&[&[u8]])) -> Parsed<()> {
    let ((form, mut input), allow) = (open(payload, &mut AtOnce)?, &mut |_, _| Ok(()));
    let name: &[u8] = match form {
        LIST => b"RPUSH",
        SET => b"SADD",
        HASH => b"HSET",
        SORTED_SET => b"ZADD",
        _ => {
            return for_each_timed_field(form, &mut input, allow, |field, value, unix_ms| {
                send(&[b"HSET", key, field, value]);
                if unix_ms > 0 {
                    send(&[
                        b"HPEXPIREAT",
                        key,
                        unix_ms.to_string().as_bytes(),
                        b"FIELDS",
                        b"1",
                        field,
                    ]);
                }
                Ok(())
            });
        }
    };
    let (mut words, mut start) = (Vec::new(), input.len());
    for left_count in (0..read_length(&mut input)?).rev() {
        let element = read_string(&mut input, allow)?;
        match form {
            HASH => words.extend([element, read_string(&mut input, allow)?]),
            SORTED_SET => {
                let score;
                (score, input) = input.split_first_chunk().ok_or(CommandError::DumpFormat)?;
                words.extend([
                    format!("{:e}", f64::from_le_bytes(*score))
                        .into_bytes()
                        .into(),
                    element,
                ]);
            }
            _ => words.push(element),
        }
        if left_count == 0 || start - input.len() >= COMMAND_BYTES {
            send(&Vec::from_iter(
                [name, key]
                    .into_iter()
                    .chain(words.iter().map(|word| &**word)),
            ));
            (words, start) = (Vec::new(), input.len());
        }
    }
    Ok(())
}
