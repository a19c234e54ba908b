//! The `cjson` library.

mod decode;
mod encode;
mod settings;

use std::ffi::c_int;

use super::{ONE, add, add_texts};
use crate::lua::{Body, Raised, Returned, Stack};

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    add_texts(stack, library, &[("_NAME", "cjson"), ("_VERSION", "2.1.0")]);
    add(stack, library, &[("new", new)]);
    stack.push_null();
    stack.set_field(library, "null");
    let shared = stack.push_table();
    let codecs: [(&str, Body); 2] = [("decode", decode::decode), ("encode", encode::encode)];
    for (name, body) in codecs.into_iter().chain(settings::FUNCTIONS) {
        stack.push_copy(shared);
        stack.push_function(body, 1);
        stack.set_field(library, name);
    }
    stack.pop();
}

/// A copy of the library with settings of its own.
fn new(stack: &mut Stack<'_>) -> Returned {
    let library = stack.push_table();
    add_to(stack, library);
    ONE
}

fn expect_one_argument(stack: &Stack<'_>) -> Result<(), Raised> {
    match stack.top() {
        1 => Ok(()),
        _ => Err(Raised::argument(1, "expected 1 argument")),
    }
}
