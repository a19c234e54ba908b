//! Splits the text of a script into tokens, for `declared`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token<'a> {
    /// A name, a keyword or a number.
    Word(&'a [u8]),
    /// A string, without its quotes.
    Text(&'a [u8]),
    Sign(u8),
}

/// The tokens of a text, without comments. `None` if there are more than `count_max`, or if it has long brackets, `...`,
/// or escapes in strings.
pub(crate) fn tokens(text: &[u8], count_max: usize) -> Option<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    let mut rest = text;
    while let Some((&first, behind)) = rest.split_first() {
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        rest = match first {
            b'-' if behind.first() == Some(&b'-') => {
                let end = behind
                    .iter()
                    .position(|&byte| matches!(byte, b'\n' | b'\r'));
                if behind.get(1) == Some(&b'[') {
                    return None;
                }
                end.map_or(&[][..], |end| &behind[end..])
            }
            b'[' if matches!(behind.first(), Some(b'[' | b'=')) => return None,
            b'"' | b'\'' => {
                let end = behind.iter().position(|&byte| byte == first)?;
                let (inner, after) = behind.split_at(end);
                if inner.contains(&b'\\') {
                    return None;
                }
                tokens.push(Token::Text(inner));
                &after[1..]
            }
            byte if is_word(&byte) => {
                let length = rest.iter().take_while(|byte| is_word(byte)).count();
                let (word, after) = rest.split_at(length);
                tokens.push(Token::Word(word));
                after
            }
            byte if byte.is_ascii_whitespace() => behind,
            _ if rest.starts_with(b"...") => return None,
            sign => {
                tokens.push(Token::Sign(sign));
                behind
            }
        };
        if tokens.len() > count_max {
            return None;
        }
    }
    Some(tokens)
}
