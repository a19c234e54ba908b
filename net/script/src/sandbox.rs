//! Builds the global variables of scripts: Lua's libraries without access to the system, and those of Redis.
//!
//! A script must change none of them for the next one. Lua has no read-only tables, so scripts get proxies: empty tables
//! whose metatable reads from the real one. The functions that ignore metatables are replaced (`libraries/base.rs`).

use std::ffi::c_int;

use crate::libraries;
use crate::lua::{GLOBALS, Item, REGISTRY, Raised, Returned, Stack};

pub(crate) const READ_ONLY: &str = "Attempt to modify a readonly table";

const REMOVED: [&str; 6] = [
    "dofile", "getfenv", "loadfile", "newproxy", "print", "setfenv",
];

/// Changes a new Lua into the sandbox, and pushes the real table of global variables.
pub(crate) fn build(stack: &mut Stack<'_>) {
    stack.push_copy(GLOBALS);
    let globals = stack.top();
    libraries::base::add_to(stack, globals);
    for name in REMOVED {
        stack.push_nil();
        stack.set_field(globals, name);
    }
    for (name, add_to) in libraries::ALL {
        stack.push_field(globals, name);
        if !stack.is_true(-1) {
            stack.pop();
            stack.push_table();
        }
        add_to(stack, globals + 1);
        make_read_only(stack);
        stack.set_field(globals, name);
    }
    hide_string_metatable(stack, globals);

    let metatable = stack.push_table();
    stack.push_function(refuse_unknown, 0);
    stack.set_field(metatable, "__index");
    stack.set_metatable(globals);
    stack.push_copy(globals);
    make_read_only(stack);
    stack.push_copy(-1);
    stack.set_field(globals, "_G");
    stack.replace(GLOBALS);
}

/// Pushes the real table if the value is a proxy; otherwise pushes nothing, and returns false.
pub(crate) fn push_real(stack: &mut Stack<'_>, at: c_int) -> bool {
    if !matches!(stack.item(at), Item::Table) {
        return false;
    }
    stack.push_copy(at);
    let is_proxy = stack.look_up(REGISTRY);
    if !is_proxy {
        stack.pop();
    }
    is_proxy
}

/// Fails if the value is a proxy.
pub(crate) fn expect_writable(stack: &mut Stack<'_>, at: c_int) -> Result<(), Raised> {
    match push_real(stack, at) {
        true => Err(Raised::bare(stack, READ_ONLY)),
        false => Ok(()),
    }
}

/// Replaces the table on top by its proxy.
fn make_read_only(stack: &mut Stack<'_>) {
    let real = stack.top();
    let proxy = stack.push_table();
    let metatable = stack.push_table();
    stack.push_copy(real);
    stack.set_field(metatable, "__index");
    stack.push_function(|_| Err(READ_ONLY.into()), 0);
    stack.set_field(metatable, "__newindex");
    // This is what `getmetatable` returns.
    stack.push_copy(proxy);
    stack.set_field(metatable, "__metatable");
    stack.set_metatable(proxy);
    stack.push_copy(proxy);
    stack.push_copy(real);
    stack.set_pair(REGISTRY);
    stack.replace(real);
}

/// The metatable of strings leads to the real `string` library.
fn hide_string_metatable(stack: &mut Stack<'_>, globals: c_int) {
    stack.push_text("");
    assert!(stack.push_metatable(-1), "the library has set it");
    let metatable = stack.top();
    let shown = stack.push_table();
    stack.push_field(globals, "string");
    stack.set_field(shown, "__index");
    make_read_only(stack);
    stack.set_field(metatable, "__metatable");
    stack.set_top(metatable - 2);
}

fn refuse_unknown(stack: &mut Stack<'_>) -> Returned {
    let Some(name) = stack.as_text(2) else {
        return Err("Second argument to luaProtectedTableError must be a string or number".into());
    };
    let name = String::from_utf8_lossy(name);
    Err(format!("Script attempted to access nonexistent global variable '{name}'").into())
}
