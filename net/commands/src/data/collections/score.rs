//! Scores as text.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::{parse_float, parse_i64};
use fulmar_shard::ValueSink;

use crate::arguments::Parsed;

/// The significant digits that Redis 7.0 writes.
const DIGITS_COUNT: i32 = 17;

/// Reads a score; infinities are valid.
#[inline]
pub(crate) fn score(text: &[u8]) -> Parsed<f64> {
    let whole = parse_i64(text).map(|whole| whole as f64);
    (whole.or_else(|| parse_float(text))).ok_or(CommandError::NotAFloat)
}

/// Reads the end of a range. Unlike a score it may be empty, which is 0, or too large, which is infinite.
#[inline]
pub(super) fn bound(text: &[u8]) -> Option<f64> {
    score(text).ok().or_else(|| match text {
        [] => Some(0.0),
        _ => (std::str::from_utf8(text).ok()?.parse().ok()).filter(|end: &f64| end.is_infinite()),
    })
}

#[inline]
pub(super) fn reply_score(score: f64, reply: &mut dyn ValueSink) {
    with_text(score, |text| reply.double(text));
}

/// Passes the text that C's `%.17g` gives to `take`.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "it is checked")]
pub(super) fn with_text(score: f64, take: impl FnOnce(&str)) {
    let whole = score as i64;
    match (whole as f64).to_bits() == score.to_bits() && score.abs() < 1e17 {
        true => take(itoa::Buffer::new().format(whole)),
        false => take(&text_of(score)),
    }
}

fn text_of(score: f64) -> String {
    let scientific = format!("{score:.16e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        // It is infinite.
        return scientific;
    };
    let trimmed = |digits: &str| {
        digits
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned()
    };
    let (sign, digits) = mantissa.split_at(usize::from(score.is_sign_negative()));
    let (first, rest) = (&digits[..1], &digits[2..]);
    let exponent: i32 = exponent.parse().expect("it was formatted");
    match exponent.unsigned_abs() as usize {
        zeros if (-4..0).contains(&exponent) => {
            trimmed(&[sign, "0.", &"000"[..zeros - 1], first, rest].concat())
        }
        point if (0..DIGITS_COUNT).contains(&exponent) => {
            trimmed(&[sign, first, &rest[..point], ".", &rest[point..]].concat())
        }
        _ => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}

#[cfg(test)]
mod tests {
    use super::{bound, score, with_text};

    #[test]
    fn a_bound_may_be_beyond_all_scores() {
        assert!(score(b"1e999").is_err());
        assert_eq!(bound(b"1e999"), Some(f64::INFINITY));
        assert_eq!(bound(b"-1e999"), Some(f64::NEG_INFINITY));
        assert_eq!(bound(b"nan"), None);
    }

    #[test]
    fn scores_are_written_as_c_writes_them() {
        for (score, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (-12.0, "-12"),
            (100.5, "100.5"),
            (1.1, "1.1000000000000001"),
            (-0.000_25, "-0.00025000000000000001"),
            (0.000_01, "1.0000000000000001e-05"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (-1.5e300, "-1.5000000000000001e+300"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            with_text(score, |text| assert_eq!(text, expected));
        }
    }
}
