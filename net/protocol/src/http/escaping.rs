//! How a value is written in JSON. A long one is examined first, and then written piece by piece.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The form of a value in the body of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escaping {
    /// Text with nothing to escape.
    None,
    /// Other text.
    Json,
    /// Bytes that are not UTF-8.
    Base64,
}

impl Escaping {
    /// The form of the value with these parts, and its length in that form.
    pub(super) fn of<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone) -> (Self, usize) {
        let bytes_count: usize = parts.clone().map(<[u8]>::len).sum();
        if !is_utf8(parts.clone()) {
            return (Self::Base64, bytes_count.div_ceil(3) * 4);
        }
        let escaped = parts
            .filter(|part| has_escapes(part))
            .flatten()
            .filter(|&&byte| needs_escape(byte));
        match escaped
            .map(|&byte| if letter_of(byte).is_some() { 1 } else { 5 })
            .sum()
        {
            0 => (Self::None, bytes_count),
            more => (Self::Json, bytes_count + more),
        }
    }

    /// Appends the next piece of a value. The length of each but the last must be a multiple of 3.
    pub fn write(self, piece: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::None => out.extend_from_slice(piece),
            Self::Json => piece.iter().for_each(|&byte| escape(byte, out)),
            Self::Base64 => {
                let start = out.len();
                out.resize(start + piece.len().div_ceil(3) * 4, 0);
                STANDARD
                    .encode_slice(piece, &mut out[start..])
                    .expect("there are as many digits as base64 needs");
            }
        }
    }
}

fn escape(byte: u8, out: &mut Vec<u8>) {
    let digit = |number: u8| b"0123456789abcdef"[usize::from(number)];
    match letter_of(byte) {
        _ if !needs_escape(byte) => out.push(byte),
        Some(letter) => out.extend([b'\\', letter]),
        None => out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]),
    }
}

/// What follows the backslash in a byte's short escape.
fn letter_of(byte: u8) -> Option<u8> {
    Some(match byte {
        b'"' | b'\\' => byte,
        8 => b'b',
        12 => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => return None,
    })
}

fn needs_escape(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

/// Whether a JSON string must escape any of these bytes.
fn has_escapes(text: &[u8]) -> bool {
    // Without branches and an early end the compiler uses vector instructions.
    text.iter()
        .fold(false, |any, &byte| any | needs_escape(byte))
}

/// Whether the parts together are UTF-8. A character may begin in one and end in another.
fn is_utf8<'a>(parts: impl Iterator<Item = &'a [u8]>) -> bool {
    let mut begun = Vec::new();
    for mut part in parts {
        while let (false, Some(&byte)) = (begun.is_empty(), part.first()) {
            begun.push(byte);
            part = &part[1..];
            match str::from_utf8(&begun) {
                Ok(_) => begun.clear(),
                Err(error) if error.error_len().is_some() => return false,
                Err(_) => {}
            }
        }
        match str::from_utf8(part) {
            Ok(_) => {}
            Err(error) if error.error_len().is_some() => return false,
            Err(error) => begun.extend_from_slice(&part[error.valid_up_to()..]),
        }
    }
    begun.is_empty()
}

#[cfg(test)]
mod tests {
    use super::Escaping;

    #[test]
    fn a_value_has_the_same_form_however_it_is_split() {
        let ascii: Vec<u8> = (0..128).collect();
        for value in [
            &ascii,
            "añ€😀".as_bytes(),
            b"plain",
            b"\xf0\x9f\x98",
            b"a\xc3(",
            b"",
        ] {
            for length in 1..6 {
                let (escaping, bytes_count) = Escaping::of(value.chunks(length));
                let mut out = Vec::new();
                value
                    .chunks(3 * length)
                    .for_each(|piece| escaping.write(piece, &mut out));
                assert_eq!(out.len(), bytes_count);
                let expected = match str::from_utf8(value) {
                    Ok(text) => serde_json::to_string(text).unwrap(),
                    Err(_) => format!("{:?}", base64::Engine::encode(&super::STANDARD, value)),
                };
                assert_eq!(out, expected.as_bytes()[1..expected.len() - 1]);
            }
        }
    }
}
