//! Replacements for functions of the `math` library. Random numbers are the same as in Redis for the same seed.

use std::ffi::c_int;

use super::{NONE, ONE, add, with_bounded_texts};
use crate::lua::{Raised, Returned, Stack};
use crate::state::State;

/// The 48-bit linear congruential generator of C's `lrand48`.
const MULTIPLIER: u64 = 0x5_deec_e66d;
const ADDEND: u64 = 0xb;
const MASK: u64 = (1 << 48) - 1;

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    add(
        stack,
        library,
        &[
            ("max", with_bounded_texts),
            ("min", with_bounded_texts),
            ("random", random),
            ("randomseed", random_seed),
        ],
    );
}

/// Restarts the generator with a seed.
pub(crate) fn seed(state: &State, number: u32) {
    state.random.set(u64::from(number) << 16 | 0x330e);
}

fn random_seed(stack: &mut Stack<'_>) -> Returned {
    seed(stack.state, stack.int(1)?.cast_unsigned());
    NONE
}

fn random(stack: &mut Stack<'_>) -> Returned {
    let fraction = draw(stack.state);
    let (low, high) = match stack.top() {
        0 => {
            stack.push_number(fraction);
            return ONE;
        }
        1 => (1, stack.int(1)?),
        2 => (stack.int(1)?, stack.int(2)?),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(Raised::argument(stack.top(), "interval is empty"));
    }
    let (low, high) = (f64::from(low), f64::from(high));
    stack.push_number((fraction * (high - low + 1.0)).floor() + low);
    ONE
}

/// A number from 0 to just below 1.
fn draw(state: &State) -> f64 {
    let last = state.random.get();
    let next = last.wrapping_mul(MULTIPLIER).wrapping_add(ADDEND) & MASK;
    state.random.set(next);
    let number = u32::try_from(next >> 17).expect("31 bits");
    let most = f64::from(i32::MAX);
    f64::from(number) % most / most
}
