//! The numbers of INCRBYFLOAT: x87 extended precision.
//!
//! Redis computes INCRBYFLOAT in the C type `long double`, which on x86-64 has a sign, 64 bits of mantissa
//! and 15 of exponent. It prints the result with 17 decimals, without trailing zeros. The rounding is
//! visible: 10.5 + 0.1 is 10.6, but 1000.1 + 0.1 is 1000.19999999999999996.
//!
//! NaN and infinity are not supported: they only ever lead to errors.

use std::borrow::Cow;

use rustc_apfloat::ieee::X87DoubleExtended;
use rustc_apfloat::{Float, Round, Status};

/// Longest text that Redis takes for a number, in bytes.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The biased exponent of `mantissa * 2^0`.
const EXPONENT_BIAS: u32 = 16_383 + 63;
/// Digits printed after the point.
const DECIMALS_COUNT: usize = 17;
const DECIMALS_UNIT: u128 = 10u128.pow(17);

/// A number. Parsing and adding give only finite ones.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(crate) struct F80(X87DoubleExtended);

/// Why a text or a sum is not a finite number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotFinite {
    /// The text is not a number, or one that is out of range.
    Invalid,
    /// It is infinite.
    Infinite,
}

impl F80 {
    pub(crate) const ZERO: Self = Self(X87DoubleExtended::ZERO);
    pub(crate) const INFINITY: Self = Self(X87DoubleExtended::INFINITY);

    /// Reads a decimal or hexadecimal number, which must be all of `text`, rounded to nearest.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, NotFinite> {
        let unsigned = match text {
            [b'-' | b'+', rest @ ..] => rest,
            _ => text,
        };
        if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") {
            return Err(NotFinite::Infinite);
        }
        if let Some(number) = Self::parse_plain(unsigned) {
            return Ok(if text[0] == b'-' {
                number.negated()
            } else {
                number
            });
        }
        let number = spelled_for_crate(text)
            .and_then(|text| X87DoubleExtended::from_str_r(&text, Round::NearestTiesToEven).ok())
            .ok_or(NotFinite::Invalid)?;
        let is_too_small = number.value.is_zero() && number.status != Status::OK;
        if is_too_small || number.value.is_infinite() {
            return Err(NotFinite::Invalid);
        }
        Ok(Self(number.value))
    }

    /// The largest finite number.
    pub(crate) fn max() -> Self {
        Self(X87DoubleExtended::largest())
    }

    pub(crate) fn is_infinite(self) -> bool {
        self.0.is_infinite()
    }

    pub(crate) fn negated(self) -> Self {
        Self(-self.0)
    }

    /// The sum, rounded to nearest.
    pub(crate) fn add(self, other: Self) -> Result<Self, NotFinite> {
        let sum = (self.0 + other.0).value;
        if sum.is_infinite() {
            return Err(NotFinite::Infinite);
        }
        Ok(Self(sum))
    }

    /// Reads a short number without sign and exponent, with one division.
    fn parse_plain(text: &[u8]) -> Option<Self> {
        // The quotient then has two bits more than a mantissa.
        const LENGTH_MAX: usize = 27;
        let point = text
            .iter()
            .position(|&byte| byte == b'.')
            .unwrap_or(text.len());
        let (whole, decimals) = (text.len() <= LENGTH_MAX)
            .then(|| (&text[..point], text.get(point + 1..).unwrap_or_default()))?;
        let digits = whole
            .iter()
            .chain(decimals)
            .try_fold(0_u128, |sum, &byte| {
                byte.is_ascii_digit()
                    .then(|| 10 * sum + u128::from(byte - b'0'))
            })?;
        let (shift, decimals_count) = (digits.leading_zeros(), u32::try_from(decimals.len()).ok()?);
        let (dividend, divisor) = (digits.checked_shl(shift)?, 5_u128.pow(decimals_count));
        let quotient = (dividend / divisor) | u128::from(dividend % divisor != 0);
        Some(Self(
            X87DoubleExtended::from_u128(quotient)
                .value
                .scalbn(-(shift + decimals_count).cast_signed()),
        ))
    }

    /// Writes the number as Redis does: up to 17 decimals, no trailing zeros.
    #[expect(clippy::cast_possible_truncation, reason = "the fields of the number")]
    pub(crate) fn format(self, out: &mut Vec<u8>) {
        let bits = self.0.to_bits();
        let (mantissa, exponent) = (bits as u64, (bits >> 64) as u32 & 0x7FFF);
        let sign = if self.0.is_negative() { "-" } else { "" };
        if exponent > EXPONENT_BIAS {
            out.extend_from_slice(sign.as_bytes());
            return write_whole(mantissa, exponent - EXPONENT_BIAS, out);
        }
        let scaled = u128::from(mantissa) * DECIMALS_UNIT;
        let scaled = shift_right_rounded(scaled, EXPONENT_BIAS - exponent);
        if scaled == 0 {
            return out.push(b'0');
        }
        let (whole, fraction) = (scaled / DECIMALS_UNIT, scaled % DECIMALS_UNIT);
        let text = format!("{sign}{whole}.{fraction:0DECIMALS_COUNT$}");
        let text = text.trim_end_matches('0').trim_end_matches('.');
        out.extend_from_slice(text.as_bytes());
    }
}

/// Writes `mantissa * 2^exponent`. For the largest numbers the crate would need milliseconds.
fn write_whole(mantissa: u64, mut exponent: u32, out: &mut Vec<u8>) {
    const GROUP: u64 = 10u64.pow(9);
    // Groups of nine digits, the lowest first.
    let mut groups = Vec::new();
    let mut carry = mantissa;
    loop {
        while carry > 0 {
            groups.push(carry % GROUP);
            carry /= GROUP;
        }
        if exponent == 0 {
            break;
        }
        let shift = exponent.min(32);
        exponent -= shift;
        for group in &mut groups {
            let shifted = (*group << shift) + carry;
            (*group, carry) = (shifted % GROUP, shifted / GROUP);
        }
    }
    let digits: String = groups
        .iter()
        .rev()
        .map(|group| format!("{group:09}"))
        .collect();
    out.extend_from_slice(digits.trim_start_matches('0').as_bytes());
}

/// `bits / 2^count`, rounded to nearest, ties to even.
fn shift_right_rounded(bits: u128, count: u32) -> u128 {
    if count == 0 {
        return bits;
    }
    if count >= u128::BITS {
        return 0;
    }
    let floor = bits >> count;
    let rest = bits & ((1 << count) - 1);
    let half = 1 << (count - 1);
    let round_up = rest > half || (rest == half && floor & 1 == 1);
    floor + u128::from(round_up)
}

/// A number with up to 17 decimals, as `format!` writes it in several times as long.
pub(super) fn fixed(number: f64, decimals_count: u32) -> String {
    const MANTISSA_BITS: u32 = f64::MANTISSA_DIGITS - 1;
    let (bits, width) = (number.abs().to_bits(), decimals_count as usize);
    let Ok(exponent @ ..1_075) = u32::try_from(bits >> MANTISSA_BITS) else {
        return format!("{number:.width$}");
    };
    let mantissa = (bits % (1 << MANTISSA_BITS)) | (1 << MANTISSA_BITS);
    let scaled = shift_right_rounded(
        u128::from(mantissa) * 10_u128.pow(decimals_count),
        1_075 - exponent,
    );
    let (mut text, mut digits) = (String::with_capacity(40), itoa::Buffer::new());
    let digits = digits.format(scaled);
    text.extend(number.is_sign_negative().then_some('-'));
    text.extend((digits.len()..=width).map(|_| '0'));
    text.push_str(digits);
    text.insert(text.len() - width, '.');
    text
}

/// Whether a text begins like a hexadecimal number.
pub(crate) fn is_hexadecimal(text: &[u8]) -> bool {
    matches!(
        text,
        [b'0', b'x' | b'X', ..] | [b'-' | b'+', b'0', b'x' | b'X', ..]
    )
}

/// Unlike C, the crate accepts exponents without digits, and demands one of a hexadecimal number.
fn spelled_for_crate(text: &[u8]) -> Option<Cow<'_, str>> {
    let words = str::from_utf8(text)
        .ok()
        .filter(|_| text.len() <= TEXT_BYTES_MAX)?;
    if is_hexadecimal(text) {
        return match words.split_once(['p', 'P']) {
            Some((_, exponent)) => exponent.parse::<i16>().is_ok().then(|| words.into()),
            None => Some(format!("{words}p0").into()),
        };
    }
    let is_decimal = text.iter().all(|byte| b"0123456789.eE+-".contains(byte))
        && matches!(text, [.., b'0'..=b'9' | b'.']);
    is_decimal.then(|| words.into())
}

#[cfg(test)]
mod tests {
    use super::{F80, NotFinite};

    fn sum(a: &str, b: &str) -> String {
        let a = F80::parse(a.as_bytes()).expect("a number");
        let b = F80::parse(b.as_bytes()).expect("a number");
        let mut text = Vec::new();
        a.add(b).expect("finite").format(&mut text);
        String::from_utf8(text).expect("digits")
    }

    #[test]
    fn sums_are_those_of_redis() {
        // Replies of redis-server 7.0.15 on x86-64.
        for (a, b, expected) in [
            ("10.5", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("3.0e3", "0", "3000"),
            ("0.1", "0.2", "0.3"),
            ("1000.1", "0.1", "1000.19999999999999996"),
            ("-0", "0", "0"),
            ("-0.0", "-0.0", "0"),
            ("1", "-1", "0"),
            ("-1.5", "0.25", "-1.25"),
            (".5", "1.", "1.5"),
            ("1e-18", "0", "0"),
            ("-1e-30", "0", "0"),
        ] {
            assert_eq!(sum(a, b), expected, "{a} + {b}");
        }
    }

    #[test]
    fn short_cuts_agree_with_the_libraries() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let mut text: String = (0..rng.usize(1..30)).map(|_| rng.digit(10)).collect();
            text.insert(rng.usize(..=text.len()), '.');
            let [plain, general] = [text.clone(), format!("{text}e0")]
                .map(|text| F80::parse(text.as_bytes()).unwrap().0);
            assert_eq!(plain, general, "{text}");
            let number =
                f64::from(rng.i32(..)) / f64::from(rng.u32(1..) >> rng.u32(..32) | 1) / 32.0;
            assert_eq!(super::fixed(number, 4), format!("{number:.4}"));
            assert_eq!(super::fixed(number, 17), format!("{number:.17}"));
        }
    }

    #[test]
    fn huge_numbers_are_exact() {
        assert_eq!(sum("1e30", "0"), "1000000000000000000024696061952");
        assert_eq!(sum("1e4931", "9e4931").len(), 4_932);
        let large = F80::parse(b"1.1e4932").expect("in range");
        assert_eq!(large.add(large), Err(NotFinite::Infinite));
    }

    #[test]
    fn hexadecimal_numbers_are_read_as_in_c() {
        assert_eq!(sum("0x3", "+0x.8"), "3.5");
        assert_eq!(sum("-0X1.8P1", "0x1e"), "27");
    }

    #[test]
    fn bad_texts_are_refused() {
        for text in [
            "",
            "-",
            ".",
            "e5",
            "1e",
            "1e+",
            " 1",
            "1 ",
            "1.2.3",
            "abc",
            "nan",
            "--1",
            "0x",
            "0x.",
            "0x1p",
            "0xg",
            "0x-1",
            "0x1p99999999999",
        ] {
            assert_eq!(
                F80::parse(text.as_bytes()),
                Err(NotFinite::Invalid),
                "{text:?}"
            );
        }
        for text in ["1e5000", "1e-5000", "1e99999999999999999999"] {
            assert_eq!(
                F80::parse(text.as_bytes()),
                Err(NotFinite::Invalid),
                "{text:?}"
            );
        }
        assert_eq!(F80::parse(b"-inf"), Err(NotFinite::Infinite));
        assert_eq!(F80::parse(&[b'1'; 5_120]), Err(NotFinite::Invalid));
    }

    #[test]
    fn rounding_of_the_sum_sees_what_is_shifted_out() {
        // 2^64 + 1 is a rounding tie, which the tiny excess in the last addend must break.
        assert_eq!(sum("18446744073709551616", "1"), "18446744073709551616");
        assert_eq!(sum("18446744073709551618", "1"), "18446744073709551620");
        assert_eq!(
            sum("18446744073709551616", "1.0000001"),
            "18446744073709551618"
        );
        assert_eq!(sum("1e40", "-1e-40"), sum("1e40", "0"));
    }
}
