//! Scores as text and as bytes.

use fulmar_protocol::CommandError;
pub(super) use fulmar_protocol::command::double::with_text;
use fulmar_protocol::command::number::{parse_float, parse_i64};
use fulmar_shard::ValueSink;

use crate::arguments::Parsed;

/// Reads a score; infinities are valid.
#[inline]
pub(crate) fn score(text: &[u8]) -> Parsed<f64> {
    let whole = parse_i64(text).map(|whole| whole as f64);
    let is_held = |score: &f64| *score != 0.0 || is_zero(text);
    (whole.or_else(|| parse_float(text).filter(is_held))).ok_or(CommandError::NotAFloat)
}

/// Whether a number has only zeros before its exponent.
fn is_zero(text: &[u8]) -> bool {
    let mut digits = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    !digits.any(|byte| matches!(byte, b'1'..=b'9'))
}

/// Reads the end of a range. Unlike a score it may be empty or too small, which is 0, or too large, which is infinite.
#[inline]
pub(super) fn bound(text: &[u8]) -> Option<f64> {
    score(text).ok().or_else(|| match text {
        [] => Some(0.0),
        _ => (std::str::from_utf8(text).ok()?.parse().ok())
            .filter(|end: &f64| end.is_infinite() || *end == 0.0),
    })
}

/// The bytes that a sorted set stores. As in Redis, only a large one keeps the sign of a zero.
#[inline]
pub(super) fn encode_score(score: f64, is_packed: impl FnOnce() -> bool) -> [u8; 8] {
    match score == 0.0 && is_packed() {
        true => [0; 8],
        false => score.to_le_bytes(),
    }
}

#[inline]
pub(super) fn reply_score(score: f64, reply: &mut dyn ValueSink) {
    with_text(score, |text| reply.double(text));
}

#[cfg(test)]
mod tests {
    use super::{bound, score};

    #[test]
    fn a_bound_may_be_beyond_all_scores() {
        assert!(score(b"1e999").is_err() && score(b"1e-999").is_err());
        assert_eq!(
            (score(b"0.0e5").ok(), bound(b"1e-999")),
            (Some(0.0), Some(0.0))
        );
        assert_eq!(bound(b"1e999"), Some(f64::INFINITY));
        assert_eq!(bound(b"-1e999"), Some(f64::NEG_INFINITY));
        assert_eq!(bound(b"nan"), None);
    }
}
