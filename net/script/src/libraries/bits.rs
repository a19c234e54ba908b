//! The `bit` library: operations on 32 bits, whose results are signed.

use std::ffi::c_int;

use super::{ONE, add};
use crate::lua::{Raised, Returned, Stack};

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    add(
        stack,
        library,
        &[
            ("band", |stack| fold(stack, |a, b| a & b)),
            ("bor", |stack| fold(stack, |a, b| a | b)),
            ("bxor", |stack| fold(stack, |a, b| a ^ b)),
            ("tobit", |stack| unary(stack, |a| a)),
            ("bnot", |stack| unary(stack, |a| !a)),
            ("bswap", |stack| unary(stack, u32::swap_bytes)),
            ("lshift", |stack| shift(stack, u32::wrapping_shl)),
            ("rshift", |stack| shift(stack, u32::wrapping_shr)),
            ("arshift", |stack| shift(stack, shift_signed)),
            ("rol", |stack| shift(stack, u32::rotate_left)),
            ("ror", |stack| shift(stack, u32::rotate_right)),
            ("tohex", to_hex),
        ],
    );
}

fn fold(stack: &mut Stack<'_>, operation: fn(u32, u32) -> u32) -> Returned {
    let mut result = bits(stack, 1)?;
    for at in (2..=stack.top()).rev() {
        result = operation(result, bits(stack, at)?);
    }
    push(stack, result)
}

fn unary(stack: &mut Stack<'_>, operation: fn(u32) -> u32) -> Returned {
    push(stack, operation(bits(stack, 1)?))
}

/// Only the lower five bits of the second argument count.
fn shift(stack: &mut Stack<'_>, operation: fn(u32, u32) -> u32) -> Returned {
    push(stack, operation(bits(stack, 1)?, bits(stack, 2)?))
}

fn shift_signed(value: u32, by: u32) -> u32 {
    value.cast_signed().wrapping_shr(by).cast_unsigned()
}

fn to_hex(stack: &mut Stack<'_>) -> Returned {
    let value = bits(stack, 1)?;
    let digits = match stack.top() {
        1 => 8,
        _ => bits(stack, 2)?.cast_signed(),
    };
    let text = match digits < 0 {
        true => format!("{value:08X}"),
        false => format!("{value:08x}"),
    };
    stack.push_text(&text[8 - digits.unsigned_abs().min(8) as usize..]);
    ONE
}

/// An argument modulo 2^32, rounded.
fn bits(stack: &Stack<'_>, at: c_int) -> Result<u32, Raised> {
    // Beside 2^52 + 2^51 a number's last bit stands for 1.
    let shifted = stack.number(at)? + 6_755_399_441_055_744.0;
    #[expect(clippy::cast_possible_truncation, reason = "the lower bits count")]
    Ok(shifted.to_bits() as u32)
}

fn push(stack: &mut Stack<'_>, bits: u32) -> Returned {
    stack.push_number(bits.cast_signed());
    ONE
}
