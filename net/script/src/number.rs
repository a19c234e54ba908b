//! Converts Lua's numbers to text.

use fulmar_protocol::command::double::with_text;

/// The text of a number as an argument of a command: the shortest one, as in Redis 7.2 and later.
pub(crate) fn format_argument(value: f64) -> String {
    let mut text = String::new();
    // Adding zero turns -0 into 0, which commands accept as an integer.
    with_text(value + 0.0, |shortest| text.push_str(shortest));
    text
}

/// The text of a number as by C's `%.<precision>g`, with a precision from 1 to 17.
pub(crate) fn format_general(value: f64, precision: usize) -> String {
    #[expect(clippy::cast_possible_truncation, reason = "it is compared below")]
    let whole = value as i64;
    #[expect(clippy::cast_precision_loss, reason = "it is only compared")]
    let is_whole = (whole as f64).to_bits() == value.to_bits();
    if is_whole && (whole.unsigned_abs().checked_ilog10().unwrap_or(0) as usize) < precision {
        return whole.to_string();
    }
    if !value.is_finite() {
        let text = if value.is_nan() { "nan" } else { "inf" };
        return format!("{}{text}", if value.is_sign_negative() { "-" } else { "" });
    }
    let scientific = format!("{value:.*e}", precision - 1);
    let (digits, exponent) = scientific.split_once('e').expect("it has an exponent");
    let exponent: i32 = exponent.parse().expect("a number");
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if let Some(decimals) = usize::try_from(exponent + 1)
        .ok()
        .filter(|&whole| whole <= precision)
    {
        return trimmed(&format!("{value:.*}", precision - decimals));
    }
    if (-4..0).contains(&exponent) {
        let decimals = precision + usize::try_from(-exponent - 1).expect("at most 3");
        return trimmed(&format!("{value:.decimals$}"));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trimmed(digits), exponent.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::{format_argument, format_general};

    #[test]
    fn arguments_are_written_as_by_redis_8() {
        for (value, text) in [
            (19.99, "19.99"),
            (-0.0, "0"),
            (1e17, "100000000000000000"),
            (1e21, "1e+21"),
            (1e-7, "1e-7"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(format_argument(value), text);
        }
    }

    #[test]
    fn numbers_are_written_as_c_writes_them() {
        for (value, precision, text) in [
            (0.0, 14, "0"),
            (-3.0, 14, "-3"),
            (0.1, 14, "0.1"),
            (0.1, 17, "0.10000000000000001"),
            (1e16, 17, "10000000000000000"),
            (1e17, 17, "1e+17"),
            (1e14, 14, "1e+14"),
            (1.0 / 3.0, 14, "0.33333333333333"),
            (0.0001, 14, "0.0001"),
            (0.000_01, 14, "1e-05"),
            (1_234_567.891, 14, "1234567.891"),
            (99_999_999_999_999.9, 14, "1e+14"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(format_general(value, precision), text);
        }
    }
}
