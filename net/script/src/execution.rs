//! One run of a compiled script: its input, the call, its reply, and its garbage. All that can take long is done on the
//! fiber, where it can be suspended.

use std::ffi::c_int;

use fulmar_protocol::{CommandError, ReplySink};

use crate::answer::answer;
use crate::digest::Digest;
use crate::failure::{failure, handle_error};
use crate::host::Script;
use crate::lua::{Item, Raised, Stack};
use crate::reply::push_reply;
use crate::sandbox;

/// Stack indices of what all scripts need, at the bottom of the stack: first the real table of global variables.
const GLOBALS: c_int = 1;
/// The function [`handle_error`].
const ERROR_HANDLER: c_int = 2;
/// The table of compiled functions.
pub(crate) const FUNCTIONS: c_int = 3;

/// The tables with a script's input, and their global names.
const KEYS: (c_int, &str) = (4, "KEYS");
const ARGV: (c_int, &str) = (5, "ARGV");
/// With more strings than this a new table is made, which costs less than checking the last one.
const FEW_TEXTS: usize = 8;
/// The number of scripts that share a table. One that was large once stays slow to check.
const RUNS_PER_TABLE: u32 = 256;
/// More strings than this are passed on the fiber, since that may take long.
const MANY_TEXTS: usize = 64;

/// Builds the sandbox, and fills the bottom of the stack.
pub(crate) fn set_up(stack: &mut Stack<'_>) {
    sandbox::build(stack);
    stack.push_function(handle_error, 0);
    assert_eq!(stack.push_table(), FUNCTIONS);
    stack.set_top(ARGV.0);
    clear_input(stack);
}

/// Passes a script's input, and pushes its function, which has this number in `FUNCTIONS`.
pub(crate) fn prepare(stack: &mut Stack<'_>, script: &Script<'_>, number: c_int) {
    let mut recording = stack.state.recording.borrow_mut();
    recording.reset(usize::MAX);
    if script.keys.len() + script.args.len() > MANY_TEXTS {
        for texts in [script.keys, script.args] {
            recording.array(texts.len());
            texts.iter().for_each(|text| recording.bulk(text));
        }
    } else if script.is_function {
        for ((at, _), texts) in [(KEYS, script.keys), (ARGV, script.args)] {
            stack.push_table_for(texts.len(), 0);
            stack.replace(at);
            fill(stack, at, texts);
        }
    } else {
        let may_reuse = !stack.state.run.get().is_multiple_of(RUNS_PER_TABLE);
        set_input(stack, KEYS, script.keys, may_reuse);
        set_input(stack, ARGV, script.args, may_reuse);
    }
    stack.push_element(FUNCTIONS, number);
}

/// Runs the prepared script, and records its reply.
pub(crate) fn execute(stack: &mut Stack<'_>, digest: Digest) -> Result<(), CommandError> {
    let result = call(stack).and_then(|()| answer(stack));
    let result = result.unwrap_or_else(|raised| Err(failure(stack, digest, &raised)));
    stack.set_top(ARGV.0);
    if stack.state.function.take().is_some() {
        // It may have kept the tables.
        stack.set_top(KEYS.0 - 1);
        stack.set_top(ARGV.0);
    }
    tidy(stack);
    result
}

fn call(stack: &mut Stack<'_>) -> Result<(), Raised> {
    let state = stack.state;
    let mut recording = state.recording.borrow_mut();
    if recording.parts().next().is_some() {
        state.heap.lift_limit();
        let mut parts = recording.parts();
        for input in [KEYS, ARGV] {
            push_reply(stack, &mut parts)?;
            replace_input(stack, input);
        }
    }
    recording.reset(0);
    drop(recording);
    let is_function = state.function.borrow().is_some();
    for (at, name) in [KEYS, ARGV].into_iter().filter(|_| is_function) {
        stack.push_nil();
        stack.set_field(GLOBALS, name);
        stack.push_copy(at);
    }
    state.heap.begin();
    // It may have been ended meanwhile.
    stack.make_room(0)?;
    stack.plan_check();
    stack.call(
        if is_function { 2 } else { 0 },
        Some(1),
        Some(ERROR_HANDLER),
    )
}

/// Collects garbage if scripts have left much of it.
pub(crate) fn tidy(stack: &mut Stack<'_>) {
    let heap = &stack.state.heap;
    if heap.is_untidy() {
        // A script can leave anything in them.
        clear_input(stack);
        stack.collect_garbage(|| !heap.is_untidy());
        heap.keep();
    }
}

// --- KEYS and ARGV ---

/// The table of the last script is used again, unless other values are left in it.
fn set_input(stack: &mut Stack<'_>, input: (c_int, &str), texts: &[&[u8]], may_reuse: bool) {
    if may_reuse && texts.len() <= FEW_TEXTS && stack.is_true(input.0) {
        fill(stack, input.0, texts);
        if has_only(stack, input.0, texts.len()) {
            return;
        }
    }
    stack.push_table_for(texts.len(), 0);
    replace_input(stack, input);
    fill(stack, input.0, texts);
}

fn fill(stack: &mut Stack<'_>, table: c_int, texts: &[&[u8]]) {
    for (number, text) in (1..).zip(texts) {
        stack.push_text(text);
        stack.set_element(table, number);
    }
}

fn clear_input(stack: &mut Stack<'_>) {
    for input in [KEYS, ARGV] {
        stack.push_table();
        replace_input(stack, input);
    }
}

/// Makes the table on top `KEYS` or `ARGV`.
fn replace_input(stack: &mut Stack<'_>, (at, name): (c_int, &str)) {
    stack.push_copy(-1);
    stack.set_field(GLOBALS, name);
    stack.replace(at);
}

/// Whether a table has no metatable and exactly `count` values, which `pairs` visits in the order of their numbers.
fn has_only(stack: &mut Stack<'_>, table: c_int, count: usize) -> bool {
    let top = stack.top();
    let mut is_plain = !stack.push_metatable(table);
    let mut found = 0;
    stack.push_nil();
    while is_plain && found <= count && stack.next(table) {
        found += 1;
        #[expect(clippy::cast_precision_loss, reason = "only a few")]
        let number = found as f64;
        is_plain =
            matches!(stack.item(top + 1), Item::Number(key) if key.total_cmp(&number).is_eq());
        stack.set_top(top + 1);
    }
    stack.set_top(top);
    is_plain && found == count
}
