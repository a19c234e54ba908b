//! The settings of `cjson`, and the functions that change and return them.
//!
//! They last until the script ends. Each core has its own interpreters, so the next script could not rely on them.

use std::ffi::c_int;

use crate::lua::{Body, End, Item, Raised, Returned, Stack, upvalue};

/// The table that has the changed settings by their numbers, and at 0 the number of the script that changed them.
const TABLE: c_int = upvalue(1);

#[derive(Clone, Copy)]
pub(super) enum Setting {
    /// Whether an array that is too sparse becomes an object; otherwise it is an error.
    ConvertsSparse,
    /// An array is too sparse if it is this many times as long as it has elements; 0: never.
    SparseRatio,
    /// Arrays up to this length are never too sparse.
    SparseLength,
    EncodeDepth,
    DecodeDepth,
    /// The significant digits of numbers.
    Precision,
    /// It has no effect here.
    KeepsBuffer,
    /// What NaN and infinity become: an error (0), themselves (1) or null (2).
    EncodesInvalid,
    /// Whether they are accepted, and also hexadecimal numbers, a `+` and leading zeros.
    DecodesInvalid,
}

/// The default of each setting, and its values.
const KINDS: [(c_int, Values); 9] = [
    (0, SWITCH),
    (2, Values::Range(0, c_int::MAX)),
    (10, Values::Range(0, c_int::MAX)),
    (1_000, Values::Range(1, c_int::MAX)),
    (1_000, Values::Range(1, c_int::MAX)),
    (14, Values::Range(1, 14)),
    (1, SWITCH),
    (0, Values::Words(&["off", "on", "null"])),
    (1, SWITCH),
];

#[derive(Clone, Copy)]
enum Values {
    Range(c_int, c_int),
    /// The first two are also false and true.
    Words(&'static [&'static str]),
}

const SWITCH: Values = Values::Words(&["off", "on"]);

pub(super) const FUNCTIONS: [(&str, Body); 7] = {
    use Setting::{
        ConvertsSparse, DecodeDepth, DecodesInvalid, EncodeDepth, EncodesInvalid, KeepsBuffer,
        Precision, SparseLength, SparseRatio,
    };
    [
        ("decode_invalid_numbers", |stack| {
            change(stack, &[DecodesInvalid])
        }),
        ("decode_max_depth", |stack| change(stack, &[DecodeDepth])),
        ("encode_invalid_numbers", |stack| {
            change(stack, &[EncodesInvalid])
        }),
        ("encode_keep_buffer", |stack| change(stack, &[KeepsBuffer])),
        ("encode_max_depth", |stack| change(stack, &[EncodeDepth])),
        ("encode_number_precision", |stack| {
            change(stack, &[Precision])
        }),
        ("encode_sparse_array", |stack| {
            change(stack, &[ConvertsSparse, SparseRatio, SparseLength])
        }),
    ]
};

pub(super) struct Settings([c_int; KINDS.len()]);

impl Settings {
    /// The settings of the running function.
    pub(super) fn of(stack: &mut Stack<'_>) -> Self {
        let mut values = KINDS.map(|(default, _)| default);
        stack.push_element(TABLE, 0);
        if stack.as_number(-1) == Some(stack.state.run.get().into()) {
            for (number, value) in (1..).zip(&mut values) {
                stack.push_element(TABLE, number);
                *value = stack.int(-1).unwrap_or(*value);
                stack.pop();
            }
        }
        stack.pop();
        Self(values)
    }

    pub(super) fn get(&self, setting: Setting) -> c_int {
        self.0[setting as usize]
    }

    fn store(&self, stack: &mut Stack<'_>) {
        stack.push_number(stack.state.run.get());
        stack.set_element(TABLE, 0);
        for (number, value) in (1..).zip(self.0) {
            stack.push_number(value);
            stack.set_element(TABLE, number);
        }
    }
}

/// Changes these settings to the arguments that are not nil, and returns their values.
fn change(stack: &mut Stack<'_>, which: &[Setting]) -> Returned {
    let count = c_int::try_from(which.len()).expect("at most 3");
    if stack.top() > count {
        return Err(Raised::argument(count + 1, "found too many arguments"));
    }
    stack.set_top(count);
    let mut settings = Settings::of(stack);
    for (at, &setting) in (1..).zip(which) {
        let values = KINDS[setting as usize].1;
        if !matches!(stack.item(at), Item::Nil) {
            settings.0[setting as usize] = read(stack, at, values)?;
            settings.store(stack);
        }
        match (values, settings.get(setting)) {
            (Values::Range(..), value) => stack.push_number(value),
            (Values::Words(_), value @ 0..=1) => stack.push_boolean(value == 1),
            (Values::Words(words), _) => stack.push_text(words[2]),
        }
    }
    Ok(End::Values(count))
}

fn read(stack: &mut Stack<'_>, at: c_int, values: Values) -> Result<c_int, Raised> {
    match (values, stack.item(at)) {
        (Values::Range(min, max), _) => {
            let value = Some(stack.int(at)?).filter(|value| (min..=max).contains(value));
            // As in Redis, the message always names the first argument.
            value.ok_or_else(|| {
                Raised::argument(1, format!("expected integer between {min} and {max}"))
            })
        }
        (Values::Words(_), Item::Boolean(value)) => Ok(value.into()),
        (Values::Words(words), _) => {
            let word = String::from_utf8_lossy(stack.text(at)?);
            let found = (0..).zip(words).find(|(_, known)| **known == word);
            let value = found.map(|(value, _)| value);
            value.ok_or_else(|| Raised::argument(at, format!("invalid option '{word}'")))
        }
    }
}
