//! Lua's C API (https://www.lua.org/manual/5.1/manual.html#3), as far as the libraries need it.
//!
//! The rules of that API hold: indexes must be valid, a function has 20 free slots unless it asks for more, and a string
//! lives only while Lua can reach it. Tables are read and written raw, so no call but `call` and `pcall` runs Lua code.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::{fmt, slice};

use super::buffer;
use super::host::{allocate, is_deep};

pub const REGISTRY: c_int = -10000;
pub const GLOBALS: c_int = -10002;
pub const FIRST_UPVALUE: c_int = -10003;
pub const ALL_RESULTS: c_int = -1;

#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Lua(*mut c_void);

pub type Function = extern "C" fn(Lua) -> c_int;
type Allocator = unsafe extern "C" fn(*mut c_void, *mut u8, usize, usize) -> *mut u8;

#[derive(Clone, Copy, PartialEq)]
pub enum Type {
    Nil,
    Boolean,
    /// Only `cjson.null` is one.
    Pointer,
    Number,
    String,
    Table,
    Other,
}

/// `lua_Debug`.
#[repr(C)]
struct Frame {
    event: c_int,
    names: [*const c_char; 4],
    line: c_int,
    numbers: [c_int; 3],
    short_source: [c_char; 60],
    call: c_int,
}

/// Declares functions of the API, each with a method that only passes its arguments on.
macro_rules! methods {
    ($($method:ident = $function:ident($($name:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        unsafe extern "C" { $(fn $function(lua: Lua, $($name: $type),*) $(-> $result)?;)* }
        impl Lua { $(
            #[inline(always)]
            pub fn $method(self, $($name: $type),*) $(-> $result)? { unsafe { $function(self, $($name),*) } }
        )* }
    };
}

methods! {
    top = lua_gettop() -> c_int;
    set_top = lua_settop(index: c_int);
    push_copy = lua_pushvalue(index: c_int);
    insert = lua_insert(index: c_int);
    replace = lua_replace(index: c_int);
    push_nil = lua_pushnil();
    push_number = lua_pushnumber(number: f64);
    push_closure = lua_pushcclosure(function: Function, upvalues: c_int);
    push_table = lua_createtable(items: c_int, fields: c_int);
    push_block = lua_newuserdata(size: usize) -> *mut c_void;
    block = lua_touserdata(index: c_int) -> *mut c_void;
    number = lua_tonumber(index: c_int) -> f64;
    length = lua_objlen(index: c_int) -> usize;
    get = lua_rawget(table: c_int);
    set = lua_rawset(table: c_int);
    get_item = lua_rawgeti(table: c_int, position: c_int);
    set_item = lua_rawseti(table: c_int, position: c_int);
    push_metatable = lua_getmetatable(index: c_int) -> c_int;
    set_metatable = lua_setmetatable(index: c_int) -> c_int;
    set_environment = lua_setfenv(function: c_int) -> c_int;
    set_readonly = lua_setreadonly(table: c_int, is_readonly: c_int);
    call = lua_call(arguments: c_int, results: c_int);
    pcall = lua_pcall(arguments: c_int, results: c_int, handler: c_int) -> c_int;
    collect = lua_gc(what: c_int, data: c_int) -> c_int;
    concat = lua_concat(count: c_int);
    check_any = luaL_checkany(argument: c_int);
    check_number = luaL_checknumber(argument: c_int) -> f64;
    check_integer = luaL_checkinteger(argument: c_int) -> isize;
    integer_or = luaL_optinteger(argument: c_int, default: isize) -> isize;
}

unsafe extern "C" {
    fn lua_newstate(allocator: Allocator, data: *mut c_void) -> Lua;
    fn lua_type(lua: Lua, index: c_int) -> c_int;
    fn lua_typename(lua: Lua, kind: c_int) -> *const c_char;
    fn lua_isnumber(lua: Lua, index: c_int) -> c_int;
    fn lua_toboolean(lua: Lua, index: c_int) -> c_int;
    fn lua_tolstring(lua: Lua, index: c_int, length: *mut usize) -> *const u8;
    fn lua_pushboolean(lua: Lua, value: c_int);
    fn lua_pushlightuserdata(lua: Lua, pointer: *mut c_void);
    fn lua_pushlstring(lua: Lua, start: *const u8, length: usize);
    fn lua_checkstack(lua: Lua, slots: c_int) -> c_int;
    fn lua_next(lua: Lua, table: c_int) -> c_int;
    fn lua_swapthreshold(lua: Lua, bytes: usize) -> usize;
    fn lua_error(lua: Lua) -> !;
    fn lua_getstack(lua: Lua, level: c_int, frame: *mut Frame) -> c_int;
    fn lua_getinfo(lua: Lua, what: *const c_char, frame: *mut Frame) -> c_int;
    fn luaL_checklstring(lua: Lua, argument: c_int, length: *mut usize) -> *const u8;
    fn luaL_checkoption(lua: Lua, argument: c_int, default: *const c_char, options: *const *const c_char) -> c_int;
    fn luaL_argerror(lua: Lua, argument: c_int, text: *const u8) -> !;
    fn luaL_where(lua: Lua, level: c_int);
    fn luaL_loadbuffer(lua: Lua, start: *const u8, length: usize, name: *const c_char) -> c_int;
}

impl Lua {
    pub fn new() -> Lua {
        unsafe { lua_newstate(allocate, null_mut()) }
    }

    pub fn type_of(self, index: c_int) -> Type {
        match unsafe { lua_type(self, index) } {
            -1 | 0 => Type::Nil,
            1 => Type::Boolean,
            2 => Type::Pointer,
            3 => Type::Number,
            4 => Type::String,
            5 => Type::Table,
            _ => Type::Other,
        }
    }

    pub fn type_name(self, index: c_int) -> &'static str {
        unsafe { CStr::from_ptr(lua_typename(self, lua_type(self, index))) }.to_str().unwrap_or_default()
    }

    /// Also a string that reads as one.
    pub fn is_number(self, index: c_int) -> bool {
        unsafe { lua_isnumber(self, index) != 0 }
    }

    pub fn is_function(self, index: c_int) -> bool {
        const FUNCTION: c_int = 6;
        unsafe { lua_type(self, index) == FUNCTION }
    }

    pub fn is_true(self, index: c_int) -> bool {
        unsafe { lua_toboolean(self, index) != 0 }
    }

    /// A number becomes a string in its slot.
    pub fn string(self, index: c_int) -> Option<&'static [u8]> {
        let mut length = 0;
        let start = unsafe { lua_tolstring(self, index, &mut length) };
        (!start.is_null()).then(|| unsafe { slice::from_raw_parts(start, length) })
    }

    pub fn check_string(self, argument: c_int) -> &'static [u8] {
        let mut length = 0;
        unsafe { slice::from_raw_parts(luaL_checklstring(self, argument, &mut length), length) }
    }

    /// The position of the argument among at most 7 options.
    pub fn check_option(self, argument: c_int, default: Option<&CStr>, options: &[&CStr]) -> c_int {
        let mut list = [null(); 8];
        list.iter_mut().take(7).zip(options).for_each(|(slot, option)| *slot = option.as_ptr());
        unsafe { luaL_checkoption(self, argument, default.map_or(null(), CStr::as_ptr), list.as_ptr()) }
    }

    pub fn pop(self, count: c_int) {
        self.set_top(-count - 1);
    }

    pub fn push_bool(self, value: bool) {
        unsafe { lua_pushboolean(self, value.into()) }
    }

    pub fn push_null(self) {
        unsafe { lua_pushlightuserdata(self, null_mut()) }
    }

    pub fn push_string(self, bytes: &[u8]) {
        unsafe { lua_pushlstring(self, bytes.as_ptr(), bytes.len()) }
    }

    /// Pushes a field of the table at an absolute index.
    pub fn field(self, table: c_int, name: &str) -> Type {
        self.push_string(name.as_bytes());
        self.get(table);
        self.type_of(-1)
    }

    /// Pops a value into the table below it.
    pub fn set_field(self, name: &str) {
        self.push_string(name.as_bytes());
        self.insert(-2);
        self.set(-3);
    }

    /// Replaces the top value by a table that has it as its only field.
    pub fn wrap(self, name: &str) {
        self.push_table(0, 1);
        self.insert(-2);
        self.set_field(name);
    }

    /// Adds them to the table at the top.
    pub fn set_functions(self, functions: &[(&str, Function)]) {
        for (name, function) in functions {
            self.push_closure(*function, 0);
            self.set_field(name);
        }
    }

    /// Calls `visit` with each key and value at the top, until it returns false. Returns whether it never did.
    pub fn all_pairs(self, table: c_int, mut visit: impl FnMut(c_int, c_int) -> bool) -> bool {
        let key = self.top() + 1;
        self.push_nil();
        while unsafe { lua_next(self, table) } != 0 {
            if !visit(key, key + 1) {
                self.set_top(key - 1);
                return false;
            }
            self.set_top(key);
        }
        true
    }

    pub fn each_pair(self, table: c_int, mut visit: impl FnMut(c_int, c_int)) {
        self.all_pairs(table, |key, value| {
            visit(key, value);
            true
        });
    }

    pub fn count_pairs(self, table: c_int) -> usize {
        let mut count = 0;
        self.each_pair(table, |_, _| count += 1);
        count
    }

    /// The number of keys and the highest one, if all are whole numbers from 1 on.
    pub fn array_shape(self, table: c_int) -> Option<(i64, i64)> {
        let (mut count, mut last) = (0, 0);
        let is_array = self.all_pairs(table, |key, _| {
            let position = if self.type_of(key) == Type::Number { self.number(key) } else { 0.0 };
            (count, last) = (count + 1, last.max(position as i64));
            position >= 1.0 && position.fract() == 0.0
        });
        is_array.then_some((count, last))
    }

    /// Is there room for so many more values, and for one more level of a recursion?
    pub fn has_room(self, slots: c_int) -> bool {
        !is_deep() && unsafe { lua_checkstack(self, slots) != 0 }
    }

    /// `action` must not raise.
    pub fn without_collector(self, action: impl FnOnce()) {
        let threshold = unsafe { lua_swapthreshold(self, usize::MAX) };
        action();
        unsafe { lua_swapthreshold(self, threshold) };
    }

    /// Pushes the compiled script, or the error.
    pub fn compile(self, text: &[u8], name: &CStr) -> bool {
        unsafe { luaL_loadbuffer(self, text.as_ptr(), text.len(), name.as_ptr()) == 0 }
    }

    /// The line at which the innermost Lua function is.
    pub fn current_line(self) -> Option<c_int> {
        let mut frame: Frame = unsafe { std::mem::zeroed() };
        (1..20).find_map(|level| unsafe {
            let is_known =
                lua_getstack(self, level, &mut frame) != 0 && lua_getinfo(self, c"l".as_ptr(), &mut frame) != 0;
            (is_known && frame.line > 0).then_some(frame.line)
        })
    }

    /// Raises the top value.
    pub fn raise(self) -> ! {
        unsafe { lua_error(self) }
    }

    /// Raises the top string, with the caller's line in front.
    pub fn raise_here(self) -> ! {
        unsafe { luaL_where(self, 1) };
        self.insert(-2);
        self.concat(2);
        self.raise()
    }

    pub fn fail(self, text: fmt::Arguments) -> ! {
        let buffer = buffer::empty();
        buffer.add_formatted(text);
        self.set_top(0); // the stack may be full
        self.push_string(buffer.bytes());
        self.raise_here()
    }

    pub fn bad_argument(self, argument: c_int, text: fmt::Arguments) -> ! {
        let buffer = buffer::empty();
        buffer.add_formatted(format_args!("{text}\0"));
        unsafe { luaL_argerror(self, argument, buffer.bytes().as_ptr()) }
    }
}
