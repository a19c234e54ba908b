//! The payload of FUNCTION DUMP and FUNCTION RESTORE: a mark and a string for each library.

use fulmar_protocol::CommandError;

use super::collections::array;
use super::forms::LIBRARY;
use super::payload::{read_string, seal, unseal, write_text};

/// The payload with these texts.
pub fn dump_libraries<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for text in texts {
        out.push(LIBRARY);
        write_text(text, &mut out);
    }
    out.extend(seal([&out[..]].into_iter()));
    out
}

/// Takes the next record of a library, as nodes exchange and save them: the time and the node of its last change, its
/// name, and its text, which is empty if it was deleted.
pub fn decode_library_record<'a>(input: &mut &'a [u8]) -> Option<((u64, u64), &'a str, &'a [u8])> {
    let [unix_ms, node] = [(); 2].map(|()| array(input).map(u64::from_le_bytes));
    let [name, text] = [(); 2].map(|()| {
        let length = u32::from_le_bytes(array(input)?);
        input.split_off(..length as usize)
    });
    Some(((unix_ms?, node?), str::from_utf8(name?).ok()?, text?))
}

/// The texts in a payload.
///
/// # Errors
/// It is no such payload; or `too_long`, if they have more than `bytes_max` in all.
pub fn restore_libraries(
    payload: &[u8],
    (mut bytes_max, too_long): (usize, CommandError),
) -> Result<Vec<Vec<u8>>, CommandError> {
    let (mut input, mut texts) = (unseal(payload)?, Vec::new());
    let mut allow = |bytes: usize, _| {
        bytes_max = bytes_max
            .checked_sub(bytes.max(1))
            .ok_or_else(|| too_long.clone())?;
        Ok(())
    };
    while let Some(&mark) = input.split_off_first() {
        if mark != LIBRARY {
            return Err(CommandError::Other("given type is not a function"));
        }
        let text = read_string(&mut input, &mut allow)?;
        // A short text may be encoded as a number, which `allow` is not asked about.
        if !text.starts_with(b"#!") {
            return Err(CommandError::Other("Missing library metadata"));
        }
        texts.push(text.into_owned());
    }
    Ok(texts)
}
