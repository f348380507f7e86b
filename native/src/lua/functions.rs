//! Libraries of functions: https://redis.io/docs/latest/develop/programmability/functions-intro/
//!
//! Each machine runs a library's code at the first call of one of its functions. That code reaches only a small `redis`,
//! so it registers the same functions everywhere. Afterwards its environment leads to the globals of scripts.
//!
//! A loaded library is a table. It has the callbacks by name, and a list with a declaration for each: the name, the
//! description or false, and the flags. Only types are checked here. Python checks names and flags, at FUNCTION LOAD.

use std::ffi::c_int;

use rmp::encode;

use super::api::{GLOBALS, Lua, REGISTRY, Type};
use super::buffer::{self, Buffer};
use super::redis::{self, refuse};
use super::{globals, replies};

/// The registry's field for the library whose code is running.
const LOADING: &str = "loading";

/// The slots of `register_function`.
const NAME: c_int = 1;
const CALLBACK: c_int = 2;
const DESCRIPTION: c_int = 3;
const FLAGS: c_int = 4;

/// Pushes the library, which is cached under its digest unless that is empty. False: the buffer has an error.
pub fn push_library(lua: Lua, code: &[u8], digest: &[u8]) -> bool {
    lua.push_string(digest);
    lua.get(REGISTRY);
    if lua.type_of(-1) == Type::Table {
        return true;
    }
    lua.pop(1);
    let is_loaded = load(lua, code);
    if is_loaded && !digest.is_empty() {
        lua.push_string(digest);
        lua.push_copy(-2);
        lua.set(REGISTRY);
    }
    is_loaded
}

/// Runs a library's code, and pushes what it has registered. False: the buffer has an error.
fn load(lua: Lua, code: &[u8]) -> bool {
    lua.push_table(0, 0);
    let library = lua.top();
    push_globals_of_loading(lua);
    lua.wrap("__index");
    let metatable = lua.top();
    if !lua.compile(code, c"@user_function") {
        write_error(lua, b"ERR Error compiling function: ");
        return false;
    }
    lua.push_table(0, 0);
    lua.push_copy(metatable);
    lua.set_metatable(-2);
    lua.set_readonly(-1, 1);
    lua.set_environment(-2);

    lua.push_copy(library);
    set_loading(lua);
    let has_failed = lua.pcall(0, 0, 0) != 0;
    lua.push_nil();
    set_loading(lua);
    if has_failed {
        if lua.type_of(-1) == Type::Table {
            lua.field(lua.top(), "err");
            write_error(lua, b"ERR Error registering functions: ");
        } else {
            write_error(lua, b"ERR Error registering functions: ERR ");
        }
        return false;
    }
    lua.push_copy(GLOBALS);
    lua.set_field("__index");
    lua.set_top(library);
    true
}

/// Pops a value into the registry's field `LOADING`.
fn set_loading(lua: Lua) {
    lua.push_string(LOADING.as_bytes());
    lua.insert(-2);
    lua.set(REGISTRY);
}

fn write_error(lua: Lua, beginning: &[u8]) {
    let buffer = buffer::empty();
    buffer.add(beginning);
    replies::add_error(buffer, lua.string(-1).unwrap_or_default());
}

fn push_globals_of_loading(lua: Lua) {
    redis::push_basics(lua);
    lua.set_functions(&[("register_function", register_function)]);
    globals::seal(lua);
    lua.wrap("redis");
    globals::seal(lua);
}

/// Writes the declarations of the library at the top into the buffer, as MessagePack.
pub fn write_declarations(lua: Lua) {
    write_value(lua, buffer::empty());
}

/// Writes the top value: a list, a string as bytes, or else nil. The buffer never fails.
fn write_value(lua: Lua, mut out: &Buffer) {
    if lua.type_of(-1) == Type::Table {
        let count = lua.length(-1) as c_int;
        let _ = encode::write_array_len(&mut out, count as u32);
        for position in 1..=count {
            lua.get_item(-1, position);
            write_value(lua, out);
            lua.pop(1);
        }
    } else if let Some(text) = lua.string(-1) {
        let _ = encode::write_bin_len(&mut out, text.len() as u32);
        out.add(text);
    } else {
        let _ = encode::write_nil(&mut out);
    }
}

extern "C" fn register_function(lua: Lua) -> c_int {
    if lua.field(REGISTRY, LOADING) == Type::Nil {
        refuse(lua, "redis.register_function can only be called on FUNCTION LOAD command");
    }
    lua.pop(1);
    match lua.top() {
        1 => spread_named_arguments(lua),
        2 if lua.string(NAME).is_none() => refuse(lua, "first argument to redis.register_function must be a string"),
        2 if !lua.is_function(CALLBACK) => refuse(lua, "second argument to redis.register_function must be a function"),
        2 => {}
        _ => refuse(lua, "wrong number of arguments to redis.register_function"),
    }
    lua.set_top(FLAGS);
    lua.field(REGISTRY, LOADING);
    let library = lua.top();
    lua.push_copy(NAME);
    lua.push_copy(CALLBACK);
    lua.set(library);
    push_declaration(lua);
    lua.set_item(library, lua.length(library) as c_int + 1);
    0
}

/// Puts the fields of the only argument into the slots from `NAME` to `FLAGS`.
fn spread_named_arguments(lua: Lua) {
    if lua.type_of(1) != Type::Table {
        refuse(
            lua,
            "calling redis.register_function with a single argument is only applicable to Lua table \
             (representing named arguments).",
        );
    }
    for _ in NAME..=FLAGS {
        lua.push_nil();
        lua.insert(1);
    }
    lua.each_pair(lua.top(), |key, value| lua.replace(slot_of(lua, key, value)));
    if lua.type_of(NAME) == Type::Nil {
        refuse(lua, "redis.register_function must get a function name argument");
    }
    if lua.type_of(CALLBACK) == Type::Nil {
        refuse(lua, "redis.register_function must get a callback argument");
    }
}

/// Checks a named argument, and returns its slot.
fn slot_of(lua: Lua, key: c_int, value: c_int) -> c_int {
    let Some(key) = lua.string(key) else {
        refuse(lua, "named argument key given to redis.register_function is not a string");
    };
    let is_string = lua.string(value).is_some();
    let (slot, is_valid, error) = if key.eq_ignore_ascii_case(b"function_name") {
        (NAME, is_string, "function_name argument given to redis.register_function must be a string")
    } else if key.eq_ignore_ascii_case(b"callback") {
        (CALLBACK, lua.is_function(value), "callback argument given to redis.register_function must be a function")
    } else if key.eq_ignore_ascii_case(b"description") {
        (DESCRIPTION, is_string, "description argument given to redis.register_function must be a string")
    } else if key.eq_ignore_ascii_case(b"flags") {
        let is_table = lua.type_of(value) == Type::Table;
        (FLAGS, is_table, "flags argument to redis.register_function must be a table representing function flags")
    } else {
        refuse(lua, "unknown argument given to redis.register_function");
    };
    if !is_valid {
        refuse(lua, error);
    }
    slot
}

fn push_declaration(lua: Lua) {
    lua.push_table(3, 0);
    lua.push_copy(NAME);
    lua.set_item(-2, 1);
    match lua.type_of(DESCRIPTION) {
        Type::Nil => lua.push_bool(false),
        _ => lua.push_copy(DESCRIPTION),
    }
    lua.set_item(-2, 2);

    lua.push_table(0, 0); // a copy, because the library's code may still change its own list
    for position in 1..=lua.length(FLAGS) as c_int {
        lua.get_item(FLAGS, position);
        if lua.type_of(-1) != Type::String {
            refuse(lua, "unknown flag given");
        }
        lua.set_item(-2, position);
    }
    lua.set_item(-2, 3);
}
