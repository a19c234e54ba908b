//! Reads, pushes and moves the values on Lua's stack. The numbers in comments are the invariants in `mod.rs`.

use std::ffi::{CStr, c_int, c_void};
use std::ptr::{self, NonNull};
use std::slice;

use mlua_sys::{self as ffi, lua_State};

use crate::state::State;

/// The index of the table of global variables.
pub(crate) const GLOBALS: c_int = ffi::LUA_GLOBALSINDEX;
/// The index of a table that scripts can't reach.
pub(crate) const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;
/// The number of free slots that `has_room` makes.
const ROOM: c_int = 10;

/// The stack of a running function, or that outside of all functions.
pub(crate) struct Stack<'l> {
    lua: NonNull<lua_State>,
    pub(crate) state: &'l State,
    /// The highest index of a string whose bytes were lent (4).
    lent: c_int,
    /// The highest index that is known to have a slot (3).
    pub(super) last_slot: c_int,
}

/// A value on the stack.
#[derive(Clone, Copy)]
pub(crate) enum Item<'s> {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(&'s [u8]),
    Table,
    Function,
    /// `cjson.null`
    Null,
    Coroutine,
}

impl<'l> Stack<'l> {
    pub(super) fn new(lua: NonNull<lua_State>, state: &'l State) -> Self {
        Self {
            lua,
            state,
            lent: 0,
            last_slot: ffi::LUA_MINSTACK,
        }
    }

    pub(super) fn lua(&self) -> *mut lua_State {
        self.lua.as_ptr()
    }

    // --- reading ---

    /// The index of the value on top.
    pub(crate) fn top(&self) -> c_int {
        // SAFETY: it only reads.
        unsafe { ffi::lua_gettop(self.lua()) }
    }

    fn kind(&self, at: c_int) -> c_int {
        // SAFETY: it only reads, and also accepts an index without a value.
        unsafe { ffi::lua_type(self.lua(), at) }
    }

    pub(crate) fn item(&self, at: c_int) -> Item<'_> {
        match self.kind(at) {
            ffi::LUA_TNIL | ffi::LUA_TNONE => Item::Nil,
            // SAFETY: it only reads.
            ffi::LUA_TBOOLEAN => Item::Boolean(unsafe { ffi::lua_toboolean(self.lua(), at) } != 0),
            // SAFETY: the same.
            ffi::LUA_TNUMBER => Item::Number(unsafe { ffi::lua_tonumber(self.lua(), at) }),
            ffi::LUA_TSTRING => Item::Text(self.bytes(at)),
            ffi::LUA_TTABLE => Item::Table,
            ffi::LUA_TFUNCTION => Item::Function,
            ffi::LUA_TTHREAD => Item::Coroutine,
            // Scripts can't make other userdata.
            _ => Item::Null,
        }
    }

    /// The bytes of a string or a number, which is converted in its slot. Callers choose the lifetime.
    fn bytes<'s>(&self, at: c_int) -> &'s [u8] {
        let mut length = 0;
        // SAFETY: this raises no error (1).
        let bytes = unsafe { ffi::lua_tolstring(self.lua(), at, &raw mut length) };
        assert!(!bytes.is_null(), "it is a string or a number");
        // SAFETY: Lua never moves a string, and frees none that is on the stack, where callers leave it.
        unsafe { slice::from_raw_parts(bytes.cast(), length) }
    }

    /// The bytes of a string, or of a number, which is replaced by its text.
    pub(crate) fn as_text(&mut self, at: c_int) -> Option<&[u8]> {
        matches!(self.kind(at), ffi::LUA_TSTRING | ffi::LUA_TNUMBER).then(|| self.bytes(at))
    }

    /// The same for as long as the function runs. The value can't be removed any more (4).
    pub(crate) fn lend_text(&mut self, at: c_int) -> Option<&'l [u8]> {
        assert!(at > 0);
        matches!(self.kind(at), ffi::LUA_TSTRING | ffi::LUA_TNUMBER).then_some(())?;
        self.lent = self.lent.max(at);
        Some(self.bytes(at))
    }

    /// The same, but `format` makes the text of a number.
    #[inline]
    pub(crate) fn lend_formatted(
        &mut self,
        at: c_int,
        format: fn(f64) -> String,
    ) -> Option<&'l [u8]> {
        assert!(at > 0);
        if self.kind(at) != ffi::LUA_TSTRING {
            self.push_text(format(self.as_number(at)?));
            self.replace(at);
        }
        self.lent = self.lent.max(at);
        Some(self.bytes(at))
    }

    /// A number, or a string that Lua can convert to one.
    pub(crate) fn as_number(&self, at: c_int) -> Option<f64> {
        let mut is_number = 0;
        // SAFETY: it only reads.
        let number = unsafe { ffi::lua_tonumberx(self.lua(), at, &raw mut is_number) };
        (is_number != 0).then_some(number)
    }

    pub(crate) fn is_true(&self, at: c_int) -> bool {
        !matches!(self.item(at), Item::Nil | Item::Boolean(false))
    }

    /// Whether the value is a function that is not written in Lua.
    pub(crate) fn is_native(&self, at: c_int) -> bool {
        // SAFETY: it only reads.
        unsafe { ffi::lua_iscfunction(self.lua(), at) != 0 }
    }

    /// The name of a value's type, or "no value".
    pub(crate) fn type_name(&self, at: c_int) -> &'static str {
        // SAFETY: it only reads.
        let name = unsafe { ffi::lua_typename(self.lua(), self.kind(at)) };
        // SAFETY: the names are constants.
        let name = unsafe { CStr::from_ptr(name) };
        name.to_str().unwrap_or_default()
    }

    /// `#value`, for a table.
    pub(crate) fn length(&self, table: c_int) -> c_int {
        // SAFETY: it only reads.
        c_int::try_from(unsafe { ffi::lua_objlen(self.lua(), table) }).unwrap_or(c_int::MAX)
    }

    // --- pushing and removing ---

    /// Makes room for ten more values; false if the stack can't grow that much.
    pub(crate) fn has_room(&mut self) -> bool {
        self.has_room_for(ROOM)
    }

    pub(crate) fn has_room_for(&mut self, count: c_int) -> bool {
        // SAFETY: it raises no error (1).
        let has_room = unsafe { ffi::lua_checkstack(self.lua(), count) != 0 };
        if has_room {
            self.last_slot = self.last_slot.max(self.top() + count);
        }
        has_room
    }

    /// Asserts that the stack has a slot at this index (3).
    pub(super) fn require_slot(&mut self, at: c_int) {
        assert!(
            at <= self.last_slot || self.has_room_for(at - self.top()),
            "Lua's stack is full"
        );
    }

    /// Asserts that a value can be pushed (3).
    pub(super) fn require_room(&mut self) {
        self.require_slot(self.top() + 1);
    }

    fn require_table(&self, at: c_int) {
        assert_eq!(self.kind(at), ffi::LUA_TTABLE);
    }

    /// Removes the values above an index, or adds nil up to it.
    pub(crate) fn set_top(&mut self, top: c_int) {
        assert!(top >= self.lent);
        self.require_slot(top);
        // SAFETY: there is room (3).
        unsafe { ffi::lua_settop(self.lua(), top) };
    }

    pub(crate) fn pop(&mut self) {
        self.set_top(self.top() - 1);
    }

    /// Asserts that this many values can be taken from the top (4).
    pub(super) fn take(&self, count: c_int) {
        assert!(self.top() - count >= self.lent);
    }

    /// Moves the value on top to another index, and replaces the value there.
    pub(crate) fn replace(&mut self, at: c_int) {
        assert!(at > self.lent || at <= REGISTRY);
        assert_ne!(self.kind(at), ffi::LUA_TNONE);
        self.take(1);
        // SAFETY: both values exist.
        unsafe { ffi::lua_replace(self.lua(), at) };
    }

    /// Moves the value on top to another index, and shifts up the values from there on.
    pub(crate) fn insert(&mut self, at: c_int) {
        assert!(at > self.lent);
        assert!(at <= self.top());
        // SAFETY: both values exist.
        unsafe { ffi::lua_insert(self.lua(), at) };
    }

    pub(crate) fn push_copy(&mut self, at: c_int) {
        self.require_room();
        // SAFETY: there is room (3).
        unsafe { ffi::lua_pushvalue(self.lua(), at) };
    }

    pub(crate) fn push_nil(&mut self) {
        self.require_room();
        // SAFETY: there is room (3).
        unsafe { ffi::lua_pushnil(self.lua()) };
    }

    /// Pushes `cjson.null`.
    pub(crate) fn push_null(&mut self) {
        self.push_pointer(ptr::null_mut());
    }

    pub(super) fn push_pointer(&mut self, pointer: *mut c_void) {
        self.require_room();
        // SAFETY: there is room (3).
        unsafe { ffi::lua_pushlightuserdata(self.lua(), pointer) };
    }

    pub(crate) fn push_boolean(&mut self, value: bool) {
        self.require_room();
        // SAFETY: there is room (3).
        unsafe { ffi::lua_pushboolean(self.lua(), value.into()) };
    }

    pub(crate) fn push_number(&mut self, value: impl Into<f64>) {
        self.require_room();
        // SAFETY: there is room (3).
        unsafe { ffi::lua_pushnumber(self.lua(), value.into()) };
    }

    /// Pushes a length or a position.
    pub(crate) fn push_count(&mut self, count: usize) {
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        self.push_number(count as f64);
    }

    pub(crate) fn push_text(&mut self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        self.require_room();
        // SAFETY: there is room (3), and this raises no error (1).
        unsafe { ffi::lua_pushlstring_(self.lua(), text.as_ptr().cast(), text.len()) };
    }

    // --- tables ---

    /// Pushes a new table, and returns its index.
    pub(crate) fn push_table(&mut self) -> c_int {
        self.push_table_for(0, 0)
    }

    /// The same with the room that it would grow to for a few elements and fields.
    pub(crate) fn push_table_for(&mut self, elements_count: usize, fields_count: c_int) -> c_int {
        let elements_count = match u8::try_from(elements_count) {
            Ok(count @ 1..=64) => count.next_power_of_two(),
            _ => 0,
        };
        self.require_room();
        // SAFETY: there is room (3), and this raises no error (1).
        unsafe { ffi::lua_createtable(self.lua(), elements_count.into(), fields_count) };
        self.top()
    }

    /// Pushes a value's metatable; false if it has none, and nothing is pushed.
    pub(crate) fn push_metatable(&mut self, at: c_int) -> bool {
        self.require_room();
        // SAFETY: there is room (3).
        unsafe { ffi::lua_getmetatable(self.lua(), at) != 0 }
    }

    /// Makes the table on top the metatable of a value.
    pub(crate) fn set_metatable(&mut self, at: c_int) {
        self.take(1);
        self.require_table(-1);
        assert_ne!(self.kind(at), ffi::LUA_TNONE);
        // SAFETY: a table is on top (3).
        unsafe { ffi::lua_setmetatable(self.lua(), at) };
    }

    /// Replaces the key on top by its value in a table, without metamethods; false if that is nil.
    pub(crate) fn look_up(&mut self, table: c_int) -> bool {
        self.take(1);
        self.require_table(table);
        // SAFETY: it is a table (3).
        unsafe { ffi::lua_rawget(self.lua(), table) != ffi::LUA_TNIL }
    }

    /// Pushes the value of a field.
    pub(crate) fn push_field(&mut self, table: c_int, name: &str) {
        self.push_text(name);
        self.look_up(table);
    }

    /// Pushes an element of an array; false if it is nil.
    pub(crate) fn push_element(&mut self, table: c_int, number: c_int) -> bool {
        self.require_table(table);
        self.require_room();
        // SAFETY: it is a table, and there is room (3).
        unsafe { ffi::lua_rawgeti(self.lua(), table, number.into()) != ffi::LUA_TNIL }
    }

    /// Moves the value on top to an element of an array.
    pub(crate) fn set_element(&mut self, table: c_int, number: c_int) {
        self.take(1);
        self.require_table(table);
        // SAFETY: it is a table (3), and this raises no error (1).
        unsafe { ffi::lua_rawseti_(self.lua(), table, number) };
    }

    /// Moves the value on top to a field.
    pub(crate) fn set_field(&mut self, table: c_int, name: &str) {
        self.push_text(name);
        self.insert(self.top() - 1);
        self.set_pair(table);
    }

    /// Moves the value on top to a table, with the key that is below it. Drops both and returns false if the key is nil
    /// or NaN.
    pub(crate) fn set_pair(&mut self, table: c_int) -> bool {
        self.take(2);
        self.require_table(table);
        let is_key = match self.item(-2) {
            Item::Nil => false,
            Item::Number(number) => !number.is_nan(),
            _ => true,
        };
        match is_key {
            // SAFETY: it is a table (3), and with a valid key this raises no error (1).
            true => unsafe { ffi::lua_rawset(self.lua(), table) },
            false => self.set_top(self.top() - 2),
        }
        is_key
    }

    /// Replaces the key on top, nil at first, by the next key and its value. After the last key, removes it and returns
    /// false.
    pub(crate) fn next(&mut self, table: c_int) -> bool {
        self.take(1);
        self.state.spend(self.scan_work());
        self.require_room();
        self.require_table(table);
        // SAFETY: it is a table (3), and the key is nil or from it, so this raises no error.
        unsafe { ffi::lua_next(self.lua(), table) != 0 }
    }

    pub(crate) fn pairs_count(&mut self, table: c_int) -> usize {
        let mut count = 0;
        self.push_nil();
        while self.next(table) {
            self.pop();
            count += 1;
        }
        count
    }
}
