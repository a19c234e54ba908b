//! Scores as text.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::{parse_float, parse_i64};
use fulmar_shard::ValueSink;

use crate::arguments::Parsed;

/// Redis writes whole numbers up to this one with all their digits.
const WHOLE_MAX: f64 = (1_u64 << 62) as f64;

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

/// Passes a score to `take` with the fewest digits that give it back, laid out as by Redis 7.2 and later.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "it is checked")]
pub(super) fn with_text(score: f64, take: impl FnOnce(&str)) {
    let whole = score as i64;
    match (whole as f64).to_bits() == score.to_bits() && score.abs() <= WHOLE_MAX {
        true => take(itoa::Buffer::new().format(whole)),
        false => take(&text_of(score)),
    }
}

fn text_of(score: f64) -> String {
    let scientific = format!("{score:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        // It is infinite.
        return scientific;
    };
    let exponent: isize = exponent.parse().expect("it was formatted");
    let digits_count = mantissa.bytes().filter(u8::is_ascii_digit).count();
    match digits_count.cast_signed() - 1 - exponent {
        decimals if (-7..7).contains(&decimals) || exponent.abs() < 4 => score.to_string(),
        _ => format!("{mantissa}e{exponent:+}"),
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
    fn scores_are_written_as_redis_writes_them() {
        for (score, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (-12.0, "-12"),
            (100.5, "100.5"),
            (19.99, "19.99"),
            (-0.000_25, "-0.00025"),
            (0.000_001, "0.000001"),
            (1e-7, "1e-7"),
            (0.001_234_567, "0.001234567"),
            (12_345.123_456_7, "1.23451234567e+4"),
            (1e18, "1000000000000000000"),
            (4.7e18, "4.7e+18"),
            (-1.5e300, "-1.5e+300"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            with_text(score, |text| assert_eq!(text, expected));
        }
    }
}
