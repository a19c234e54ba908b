//! Libraries of functions: their first line, and `redis.register_function`, which their text calls as it is loaded.

use std::ffi::c_int;

use fulmar_protocol::CommandError;

use crate::digest::Digest;
use crate::libraries::redis::fail;
use crate::lua::{End, Item, REGISTRY, Returned, Stack};
use crate::shebang::FLAGS;

/// The field of Lua's registry with the callbacks of the library that is being loaded.
pub(crate) const CALLBACKS: &str = "callbacks";
const FUNCTIONS_MAX: usize = 4_096;
const TEXT_BYTES_MAX: usize = 1_024;
const NOT_A_NAME: &str = "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// A function that a library has registered.
#[derive(Clone, Debug)]
pub struct Function {
    /// What FCALL calls it.
    pub name: String,
    /// For people.
    pub description: Option<Vec<u8>>,
    /// In Redis's order.
    pub flags: Vec<&'static str>,
    /// By this an interpreter knows it, once it has loaded the library. No script has the same.
    pub digest: Digest,
}

impl Function {
    /// Whether its flags let it write.
    #[must_use]
    pub fn may_write(&self) -> bool {
        !self.flags.contains(&"no-writes")
    }
}

/// The library that is being loaded, and its functions so far.
pub(crate) struct Loading {
    pub(crate) digest: Digest,
    pub(crate) functions: Vec<Function>,
}

/// The name in a library's first line, `#!lua name=NAME`, and the program behind that.
///
/// # Errors
/// The line is not like that.
pub fn read_library(text: &[u8]) -> Result<(String, &[u8]), CommandError> {
    let rest = text
        .strip_prefix(b"#!")
        .ok_or(CommandError::Other("Missing library metadata"))?;
    let end = memchr::memchr(b'\n', rest).ok_or(CommandError::Other("Invalid library metadata"))?;
    let line = String::from_utf8_lossy(&rest[..end.min(TEXT_BYTES_MAX)]);
    let (engine, options) = line.split_once(char::is_whitespace).unwrap_or((&line, ""));
    let mut name = None;
    for word in options.split_ascii_whitespace() {
        let value = word
            .split_once('=')
            .filter(|(option, _)| option.eq_ignore_ascii_case("name"));
        let (_, value) = value.ok_or_else(|| {
            CommandError::acl("Invalid metadata value given: ", word.as_bytes(), b"")
        })?;
        if name.replace(value.trim_matches(['"', '\''])).is_some() {
            return Err(CommandError::Other(
                "Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    let name = name.ok_or(CommandError::Other("Library name was not given"))?;
    let name = as_name(name.as_bytes())
        .filter(|_| end <= TEXT_BYTES_MAX)
        .ok_or_else(|| CommandError::script(NOT_A_NAME))?;
    match engine.eq_ignore_ascii_case("lua") {
        // The line break stays, so that Lua counts lines from the first one.
        true => Ok((name, &rest[end..])),
        false => Err(CommandError::acl(
            "Engine '",
            engine.as_bytes(),
            b"' not found",
        )),
    }
}

fn as_name(text: &[u8]) -> Option<String> {
    let is_name = (1..=TEXT_BYTES_MAX).contains(&text.len())
        && text
            .iter()
            .all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_name.then(|| String::from_utf8_lossy(text).into_owned())
}

/// `redis.register_function(name, callback)`, or the same with a table of named arguments.
pub(crate) fn register_function(stack: &mut Stack<'_>) -> Returned {
    match register(stack) {
        Ok(()) => Ok(End::Values(0)),
        Err(text) => fail(stack, text),
    }
}

fn register(stack: &mut Stack<'_>) -> Result<(), &'static str> {
    let mut loading = stack.state.loading.borrow_mut();
    let Loading { digest, functions } = (loading.as_mut())
        .ok_or("ERR redis.register_function can only be called on FUNCTION LOAD command")?;
    let (description, flags) = match (stack.top(), stack.item(1)) {
        (1, Item::Table) => unpack_named(stack)?,
        (1, _) => {
            return Err(
                "ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            );
        }
        (2, _) => (None, Vec::new()),
        _ => return Err("ERR wrong number of arguments to redis.register_function"),
    };
    let callback = stack.top();
    let name = (stack.as_text(callback - 1))
        .ok_or("ERR first argument to redis.register_function must be a string")?;
    let name = as_name(name);
    if !matches!(stack.item(callback), Item::Function) {
        return Err("ERR second argument to redis.register_function must be a function");
    }
    let name = name.ok_or(NOT_A_NAME)?;
    if functions
        .iter()
        .any(|other| other.name.eq_ignore_ascii_case(&name))
    {
        return Err("ERR Function already exists in the library");
    }
    if functions.len() == FUNCTIONS_MAX {
        return Err("ERR a library can have at most 4096 functions");
    }
    // Lua compiles no text that begins so.
    let digest = Digest::of(format!("\x1b{digest}{name}").as_bytes());
    functions.push(Function {
        name,
        description,
        flags,
        digest,
    });
    stack.push_field(REGISTRY, CALLBACKS);
    stack.push_copy(callback);
    stack.set_element(
        callback + 1,
        c_int::try_from(functions.len()).expect("they are few"),
    );
    Ok(())
}

type Details = (Option<Vec<u8>>, Vec<&'static str>);

/// Pushes the name and the callback of the table that is the only argument, and returns its description and flags.
fn unpack_named(stack: &mut Stack<'_>) -> Result<Details, &'static str> {
    const FIELDS: [&str; 4] = ["flags", "description", "function_name", "callback"];
    let count = stack.pairs_count(1);
    FIELDS.iter().for_each(|name| stack.push_field(1, name));
    let given = [2, 3, 4, 5].map(|at| !matches!(stack.item(at), Item::Nil));
    let [has_flags, has_description, has_name, has_callback] = given;
    if count > given.iter().filter(|&&is_given| is_given).count() {
        return Err("ERR unknown argument given to redis.register_function");
    }
    if !has_name {
        return Err("ERR redis.register_function must get a function name argument");
    }
    if !has_callback {
        return Err("ERR redis.register_function must get a callback argument");
    }
    let description = stack
        .as_text(3)
        .map(|text| text[..text.len().min(TEXT_BYTES_MAX)].to_vec());
    if has_description && description.is_none() {
        return Err("ERR description argument given to redis.register_function must be a string");
    }
    if has_flags && !matches!(stack.item(2), Item::Table) {
        return Err(
            "ERR flags argument to redis.register_function must be a table representing function flags",
        );
    }
    let mut is_set = [false; FLAGS.len()];
    for number in 1..=if has_flags { stack.length(2) } else { 0 } {
        stack.push_element(2, number);
        let place = (stack.as_text(-1)).and_then(|flag| {
            FLAGS
                .iter()
                .position(|one| flag.eq_ignore_ascii_case(one.as_bytes()))
        });
        is_set[place.ok_or("ERR unknown flag given")?] = true;
        stack.pop();
    }
    let flags = FLAGS
        .into_iter()
        .zip(is_set)
        .filter_map(|(flag, is_set)| is_set.then_some(flag));
    Ok((description, flags.collect()))
}
