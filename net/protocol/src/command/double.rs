//! Doubles as text in replies.

/// Redis writes whole numbers up to this one with all their digits.
const WHOLE_MAX: f64 = (1_u64 << 62) as f64;

/// Passes a double to `take` with the fewest digits that give it back, laid out as by Redis 7.2 and later.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "it is checked")]
pub fn with_text(double: f64, take: impl FnOnce(&str)) {
    let whole = double as i64;
    match (whole as f64).to_bits() == double.to_bits() && double.abs() <= WHOLE_MAX {
        true => take(itoa::Buffer::new().format(whole)),
        false => match zmij::Buffer::new().format(double) {
            text if has_usual_layout(double, text) => take(text),
            _ => take(&text_of(double)),
        },
    }
}

/// Whether it is a fraction that both the library and Redis write without an exponent.
fn has_usual_layout(double: f64, text: &str) -> bool {
    (1e-3..1e4).contains(&double.abs())
        || (1e4..1e15).contains(&double.abs())
            && text.bytes().rev().take(7).any(|byte| byte == b'.')
}

fn text_of(double: f64) -> String {
    let scientific = format!("{double:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        // It is infinite, or not a number.
        return scientific.to_lowercase();
    };
    let exponent: isize = exponent.parse().expect("it was formatted");
    let digits_count = mantissa.bytes().filter(u8::is_ascii_digit).count();
    match digits_count.cast_signed() - 1 - exponent {
        decimals if (-7..7).contains(&decimals) || exponent.abs() < 4 => double.to_string(),
        _ => format!("{mantissa}e{exponent:+}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{text_of, with_text};

    #[test]
    fn the_fast_layout_agrees_with_the_general_one() {
        for digits in [
            "1",
            "15",
            "999",
            "1234567",
            "12345678",
            "1800000000123",
            "999999999999999",
        ] {
            for exponent in -25..0 {
                let double: f64 = format!("-{digits}e{exponent}").parse().expect("a number");
                with_text(double, |text| assert_eq!(text, text_of(double)));
            }
        }
    }

    #[test]
    fn doubles_are_written_as_redis_writes_them() {
        for (double, expected) in [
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
            (999_999_999_999_999e2, "99999999999999904"),
            (4.7e18, "4.7e+18"),
            (-1.5e300, "-1.5e+300"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            with_text(double, |text| assert_eq!(text, expected));
        }
    }
}
