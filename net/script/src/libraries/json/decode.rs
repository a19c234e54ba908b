//! `cjson.decode`. Its strings are bytes, its errors name tokens, and it accepts more numbers than JSON has, so it can't
//! be a library's.

use std::borrow::Cow;
use std::ffi::c_int;

use memchr::memchr3;

use super::expect_one_argument;
use super::settings::{Setting, Settings};
use crate::libraries::ONE;
use crate::lua::{Raised, Returned, Stack};

/// The work of one token, for `Stack::spend`.
const TOKEN_WORK: usize = 20;

pub(super) fn decode(stack: &mut Stack<'_>) -> Returned {
    expect_one_argument(stack)?;
    let bytes = stack.text(1)?;
    if let [0, _, ..] | [_, 0, ..] = bytes {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut parser = Parser {
        settings: Settings::of(stack),
        bytes,
        at: 0,
        start: 0,
    };
    let first = parser.token();
    parser.value(stack, first, 0)?;
    match parser.token() {
        Token::End => ONE,
        token => Err(parser.expected("the end", &token)),
    }
}

enum Token<'b> {
    /// One of `{}[]:,`.
    Sign(u8),
    Text(Cow<'b, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

struct Parser<'b> {
    settings: Settings,
    bytes: &'b [u8],
    at: usize,
    /// The offset of the last token, or of its mistake.
    start: usize,
}

impl<'b> Parser<'b> {
    // --- values ---

    /// Pushes the value that starts with this token.
    fn value(
        &mut self,
        stack: &mut Stack<'_>,
        first: Token<'_>,
        depth: c_int,
    ) -> Result<(), Raised> {
        stack.spend(TOKEN_WORK)?;
        match first {
            Token::Text(text) => stack.push_text(text),
            Token::Number(number) => stack.push_number(number),
            Token::Boolean(value) => stack.push_boolean(value),
            Token::Null => stack.push_null(),
            Token::Sign(b'{' | b'[')
                if depth >= self.settings.get(Setting::DecodeDepth) || !stack.has_room() =>
            {
                let (depth, at) = (depth + 1, self.at);
                let text =
                    format!("Found too many nested data structures ({depth}) at character {at}");
                return Err(text.into());
            }
            Token::Sign(b'{') => self.object(stack, depth + 1)?,
            Token::Sign(b'[') => self.array(stack, depth + 1)?,
            token => return Err(self.expected("value", &token)),
        }
        Ok(())
    }

    fn array(&mut self, stack: &mut Stack<'_>, depth: c_int) -> Result<(), Raised> {
        let table = stack.push_table();
        let mut token = self.token();
        if let Token::Sign(b']') = token {
            return Ok(());
        }
        for number in 1.. {
            self.value(stack, token, depth)?;
            stack.set_element(table, number);
            token = match self.token() {
                Token::Sign(b',') => self.token(),
                Token::Sign(b']') => break,
                token => return Err(self.expected("comma or array end", &token)),
            };
        }
        Ok(())
    }

    fn object(&mut self, stack: &mut Stack<'_>, depth: c_int) -> Result<(), Raised> {
        let table = stack.push_table();
        let mut token = self.token();
        if let Token::Sign(b'}') = token {
            return Ok(());
        }
        loop {
            let Token::Text(name) = token else {
                return Err(self.expected("object key string", &token));
            };
            stack.push_text(name);
            let first = match self.token() {
                Token::Sign(b':') => self.token(),
                token => return Err(self.expected("colon", &token)),
            };
            self.value(stack, first, depth)?;
            stack.set_pair(table);
            token = match self.token() {
                Token::Sign(b',') => self.token(),
                Token::Sign(b'}') => return Ok(()),
                token => return Err(self.expected("comma or object end", &token)),
            };
        }
    }

    fn expected(&self, what: &str, token: &Token<'_>) -> Raised {
        let found = match token {
            Token::Sign(b'{') => "T_OBJ_BEGIN",
            Token::Sign(b'}') => "T_OBJ_END",
            Token::Sign(b'[') => "T_ARR_BEGIN",
            Token::Sign(b']') => "T_ARR_END",
            Token::Sign(b':') => "T_COLON",
            Token::Sign(_) => "T_COMMA",
            Token::Text(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        };
        let at = self.start + 1;
        format!("Expected {what} but found {found} at character {at}").into()
    }

    // --- tokens ---

    fn token(&mut self) -> Token<'b> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.bytes.get(self.at) {
            self.at += 1;
        }
        self.start = self.at;
        let rest = &self.bytes[self.at..];
        let is_lenient = self.settings.get(Setting::DecodesInvalid) == 1;
        let (token, length) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [sign @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Sign(*sign), 1),
            [b'"', ..] => return self.text(),
            [b't', b'r', b'u', b'e', ..] => (Token::Boolean(true), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Boolean(false), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Null, 4),
            [b'-' | b'0'..=b'9', ..] if !is_lenient && is_extended_number(rest) => {
                (Token::Invalid("invalid number"), 0)
            }
            [b'-' | b'0'..=b'9', ..] => number(rest),
            _ if is_lenient && is_extended_number(rest) => number(rest),
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.at += length;
        token
    }

    fn text(&mut self) -> Token<'b> {
        let mut unescaped = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.bytes[self.at..];
            let (plain, rest) = rest.split_at(memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len()));
            self.at += plain.len();
            if let [b'"', ..] = rest {
                self.at += 1;
                if unescaped.is_empty() {
                    return Token::Text(plain.into());
                }
                unescaped.extend_from_slice(plain);
                return Token::Text(unescaped.into());
            }
            match escape(rest) {
                Ok((letter, length)) => {
                    unescaped.extend_from_slice(plain);
                    unescaped.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += length;
                }
                Err(why) => {
                    self.start = self.at;
                    return Token::Invalid(why);
                }
            }
        }
    }
}

/// The character for the escape at the start of `bytes`, and the length of the escape.
fn escape(bytes: &[u8]) -> Result<(char, usize), &'static str> {
    let letter = match bytes {
        [b'\\', b'u', ..] => {
            // Two escapes can be a surrogate pair.
            let units = bytes.chunks(6).take(2).map_while(|escape| {
                let digits = escape.strip_prefix(b"\\u")?;
                let digits =
                    Some(digits).filter(|digits| digits.len() == 4 && digits[0] != b'+')?;
                u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
            });
            let letter = char::decode_utf16(units).next().and_then(Result::ok);
            let letter = letter.ok_or("invalid unicode escape code")?;
            return Ok((letter, 6 * letter.len_utf16()));
        }
        [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => char::from(*byte),
        [b'\\', b'b', ..] => '\x08',
        [b'\\', b'f', ..] => '\x0c',
        [b'\\', b'n', ..] => '\n',
        [b'\\', b'r', ..] => '\r',
        [b'\\', b't', ..] => '\t',
        [b'\\', ..] => return Err("invalid escape code"),
        _ => return Err("unexpected end of string"),
    };
    Ok((letter, 2))
}

/// Whether `bytes` start like a number that C has, but JSON does not.
fn is_extended_number(bytes: &[u8]) -> bool {
    let unsigned = bytes.strip_prefix(b"-").unwrap_or(bytes);
    bytes[0] == b'+'
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || word_length(unsigned).is_some()
}

/// The length of a word for infinity or NaN at the start of `bytes`.
fn word_length(bytes: &[u8]) -> Option<usize> {
    let starts_with = |word: &&str| {
        let start = bytes.get(..word.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };
    let word = ["infinity", "inf", "nan"].into_iter().find(starts_with);
    word.map(str::len)
}

/// The longest number at the start of `bytes`, and its length.
fn number(bytes: &[u8]) -> (Token<'static>, usize) {
    let skip = |at: usize, is_part: fn(&u8) -> bool, count_max| {
        let part = bytes[at..].iter().take(count_max);
        at + part.take_while(|byte| is_part(byte)).count()
    };
    let after_sign = |at| skip(at, |byte| matches!(byte, b'+' | b'-'), 1);
    let after_digits = |at| skip(at, u8::is_ascii_digit, usize::MAX);
    let start = after_sign(0);
    if let [b'0', b'x' | b'X', digit, ..] = &bytes[start..]
        && digit.is_ascii_hexdigit()
    {
        let end = skip(start + 2, u8::is_ascii_hexdigit, usize::MAX);
        let digits = bytes[start + 2..end].iter();
        let digits = digits.filter_map(|&digit| char::from(digit).to_digit(16));
        let value = digits.fold(0.0, |value, digit| value * 16.0 + f64::from(digit));
        return (
            Token::Number(if bytes[0] == b'-' { -value } else { value }),
            end,
        );
    }
    let mut end = after_digits(skip(after_digits(start), |&byte| byte == b'.', 1));
    if end == start {
        end += word_length(&bytes[start..]).unwrap_or(0);
    } else if let Some(b'e' | b'E') = bytes.get(end) {
        let exponent = after_sign(end + 1);
        end = Some(after_digits(exponent))
            .filter(|&after| after > exponent)
            .unwrap_or(end);
    }
    let value = str::from_utf8(&bytes[..end])
        .ok()
        .and_then(|text| text.parse().ok());
    (
        value.map_or(Token::Invalid("invalid number"), Token::Number),
        end,
    )
}
