//! Calls from Lua to Rust and back, and the errors that they raise.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::{MaybeUninit, transmute};
use std::ptr::{self, NonNull};

use mlua_sys::{self as ffi, lua_Debug, lua_State};

use super::{Stack, before_zero};
use crate::state::State;

/// The work of entering a function, for [`Stack::spend`].
const CALL_WORK: usize = 20;
/// The bytes of a text that are compiled between two checks.
const PIECE_BYTES: usize = 512;

/// A function for scripts, written in Rust.
pub(crate) type Body = fn(&mut Stack<'_>) -> Returned;
pub(crate) type Returned = Result<End, Raised>;

/// How a function ends without an error.
#[derive(Clone, Copy)]
pub(crate) enum End {
    /// It returns this many values from the top.
    Values(c_int),
    /// Lua's own function, which is its first upvalue, continues with the arguments that are on the stack now. That
    /// function must have no upvalues.
    Original,
    /// It returns `first < second` for its arguments, which may call a metamethod or raise an error.
    Less,
    /// The same for `first[second]`.
    Element,
}

/// An error that a function raises.
pub(crate) enum Raised {
    /// A message, which gets the script's line as a prefix.
    Text(Box<[u8]>),
    /// A message about an argument, which also gets the function's name.
    Argument(c_int, Box<str>),
    /// The value on top of the stack.
    Top,
    /// The script has too much memory, or it must end.
    Limit,
}

impl Raised {
    pub(crate) fn argument(at: c_int, text: impl Into<Box<str>>) -> Self {
        Self::Argument(at, text.into())
    }

    /// A message without a prefix, like those of Lua's virtual machine inside a function of C.
    pub(crate) fn bare(stack: &mut Stack<'_>, text: &str) -> Self {
        stack.push_text(text);
        Self::Top
    }
}

impl From<String> for Raised {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<&str> for Raised {
    fn from(text: &str) -> Self {
        Self::Text(text.as_bytes().into())
    }
}

/// A line of a script.
pub(crate) struct Place {
    /// The name of the text, such as `@user_script`.
    pub(crate) source: String,
    pub(crate) line: c_int,
}

/// The index of one of the running function's upvalues, counted from 1.
pub(crate) const fn upvalue(number: c_int) -> c_int {
    // The first is its `Body`.
    ffi::lua_upvalueindex(number + 1)
}

impl Stack<'_> {
    /// Pushes a function. It takes `upvalues_count` values from the top.
    pub(crate) fn push_function(&mut self, body: Body, upvalues_count: c_int) {
        self.push_pointer(body as *mut c_void);
        self.insert(self.top() - upvalues_count);
        // SAFETY: the upvalues are on top, and this raises no error (1).
        unsafe { ffi::lua_pushcclosure(self.lua(), enter, upvalues_count + 1) };
    }

    /// Calls the function below `args_count` arguments, and replaces these by a number of results, or by all. An error
    /// first passes the function at the index `handler`.
    pub(crate) fn call(
        &mut self,
        args_count: c_int,
        results_count: Option<c_int>,
        handler: Option<c_int>,
    ) -> Result<(), Raised> {
        self.take(args_count + 1);
        let results_count = results_count.unwrap_or(ffi::LUA_MULTRET);
        self.require_slot(self.top() - args_count - 1 + results_count);
        let was_limited = self.state.heap.is_limited.replace(true);
        // SAFETY: the function and its arguments are on top, and `lua_pcall` catches errors.
        let status =
            unsafe { ffi::lua_pcall(self.lua(), args_count, results_count, handler.unwrap_or(0)) };
        self.state.heap.is_limited.set(was_limited);
        result_of(status)
    }

    /// Compiles a text, and pushes its function or an error message. Gives up with `Raised::Limit` as soon as
    /// `continues` returns false.
    pub(crate) fn load(
        &mut self,
        text: &[u8],
        name: &[u8],
        continues: &mut dyn FnMut() -> bool,
    ) -> Result<(), Raised> {
        // The parser does not keep its own copy of the name from being collected (CVE-2025-49844).
        self.push_text(before_zero(name));
        let name_at = self.top();
        self.require_room();
        // SAFETY: it only reads.
        let name = unsafe { ffi::lua_tostring(self.lua(), name_at) };
        let mut source = Source {
            // Lua takes a text that starts with ESC for bytecode, with which a script could leave the sandbox.
            piece: b" ",
            rest: text,
            continues,
            has_given_up: false,
        };
        let was_limited = self.state.heap.is_limited.replace(true);
        // SAFETY: the name and the source outlive the call, which catches errors. There is room (3).
        let status = unsafe { ffi::lua_load(self.lua(), read, (&raw mut source).cast(), name) };
        self.state.heap.is_limited.set(was_limited);
        self.replace(name_at);
        match source.has_given_up {
            true => Err(Raised::Limit),
            false => result_of(status),
        }
    }

    /// The current line of the innermost function that is written in Lua.
    pub(crate) fn place(&self) -> Option<Place> {
        for level in 0.. {
            let mut frame = MaybeUninit::<lua_Debug>::zeroed();
            // SAFETY: it writes only to the frame.
            if unsafe { ffi::lua_getstack(self.lua(), level, frame.as_mut_ptr()) } == 0 {
                break;
            }
            // SAFETY: the same.
            unsafe { ffi::lua_getinfo(self.lua(), c"Sl".as_ptr(), frame.as_mut_ptr()) };
            // SAFETY: zero is valid for all its fields.
            let frame = unsafe { frame.assume_init() };
            if frame.currentline > 0 {
                // SAFETY: "S" has set it to a string of a running function.
                let source = unsafe { CStr::from_ptr(frame.source) };
                return Some(Place {
                    source: source.to_string_lossy().into_owned(),
                    line: frame.currentline,
                });
            }
        }
        None
    }

    /// The stack of the function or hook that Lua has called.
    ///
    /// # Safety
    /// `lua` must be Lua's argument for that call, and the result must not outlive the call.
    pub(super) unsafe fn of<'l>(lua: *mut lua_State) -> Stack<'l> {
        let mut state = ptr::null_mut();
        // SAFETY: it only reads.
        unsafe { ffi::lua_getallocf(lua, &raw mut state) };
        // SAFETY: `Lua::new` has given it to the allocator, and there are only shared references to it.
        let state = unsafe { &*state.cast::<State>() };
        let mut stack = Stack::new(NonNull::new(lua).expect("Lua has one"), state);
        stack.last_slot += stack.top();
        stack
    }

    /// Runs a function's body. Leaves nothing to drop, so that its caller can raise the error.
    fn run(&mut self, body: Body) -> Exit {
        self.state.heap.is_limited.set(false);
        let exit = match self.spend(CALL_WORK).and_then(|()| body(self)) {
            Ok(end) => Exit::End(end),
            Err(Raised::Top) => Exit::Error,
            Err(Raised::Limit) => Exit::Limit,
            Err(Raised::Argument(at, text)) => {
                self.push_text(&*text);
                Exit::Argument(at)
            }
            Err(Raised::Text(text)) => {
                self.require_room();
                // SAFETY: there is room (3), and this raises no error (1).
                unsafe { ffi::luaL_where(self.lua(), 1) };
                let place = self.as_text(-1).unwrap_or_default();
                let text = [place, &text].concat();
                self.push_text(text);
                Exit::Error
            }
        };
        self.state.heap.is_limited.set(true);
        exit
    }
}

fn result_of(status: c_int) -> Result<(), Raised> {
    match status {
        ffi::LUA_OK => Ok(()),
        ffi::LUA_ERRMEM => Err(Raised::Limit),
        _ => Err(Raised::Top),
    }
}

/// What `enter` does last. An error or its message is on top.
#[derive(Clone, Copy)]
enum Exit {
    End(End),
    Error,
    Argument(c_int),
    Limit,
}

/// The C function through which Lua calls each [`Body`].
unsafe extern "C-unwind" fn enter(lua: *mut lua_State) -> c_int {
    // SAFETY: Lua has called this function.
    let mut stack = unsafe { Stack::of(lua) };
    // SAFETY: it only reads.
    let body = unsafe { ffi::lua_touserdata(lua, upvalue(0)) };
    // SAFETY: `push_function` has made this upvalue from a `Body`.
    let body = unsafe { transmute::<*mut c_void, Body>(body) };
    match stack.run(body) {
        Exit::End(End::Values(count)) => {
            assert!(count <= stack.top(), "its results are on the stack");
            count
        }
        Exit::End(End::Less) => {
            // SAFETY: nothing needs to be dropped (1).
            stack.push_boolean(unsafe { ffi::lua_lessthan(lua, 1, 2) } != 0);
            1
        }
        Exit::End(End::Element) => {
            // SAFETY: the key is on top, and nothing needs to be dropped (1).
            unsafe { ffi::lua_gettable_(lua, 1) };
            1
        }
        Exit::End(End::Original) => {
            // SAFETY: it only reads.
            let original = unsafe { ffi::lua_tocfunction(lua, upvalue(1)) };
            // SAFETY: it uses no upvalues, so it can run in this frame, where nothing needs to be dropped (1).
            unsafe { original.expect("one of Lua's functions")(lua) }
        }
        // SAFETY: the error is on top, and nothing needs to be dropped (1).
        Exit::Error => unsafe { ffi::lua_error(lua) },
        Exit::Argument(at) => {
            // SAFETY: it only reads.
            let text = unsafe { ffi::lua_tostring(lua, -1) };
            // SAFETY: nothing needs to be dropped (1).
            unsafe { ffi::luaL_argerror(lua, at, text) }
        }
        // SAFETY: the same.
        Exit::Limit => unsafe { stack.raise_limit() },
    }
}

/// A text that is being compiled.
struct Source<'s> {
    piece: &'s [u8],
    rest: &'s [u8],
    continues: &'s mut dyn FnMut() -> bool,
    has_given_up: bool,
}

/// Gives the parser the next piece of a [`Source`]. An empty one is the end.
unsafe extern "C-unwind" fn read(
    _: *mut lua_State,
    source: *mut c_void,
    length: *mut usize,
) -> *const c_char {
    // SAFETY: `load` has passed it, and does not use it meanwhile.
    let source = unsafe { &mut *source.cast::<Source<'_>>() };
    source.has_given_up |= !(source.continues)();
    let piece = if source.has_given_up {
        &[]
    } else {
        source.piece
    };
    (source.piece, source.rest) = source.rest.split_at(PIECE_BYTES.min(source.rest.len()));
    // SAFETY: Lua passes a valid pointer.
    unsafe { *length = piece.len() };
    piece.as_ptr().cast()
}
