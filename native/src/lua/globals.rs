//! All that a script can reach. It is read-only, so a script leaves nothing behind for the next one.
//!
//! A script can't load bytecode, change an environment, or make a userdata. So there are no finalizers either.

use std::ffi::{CStr, c_int};

use super::api::{ALL_RESULTS, Function, GLOBALS, Lua, Type};
use super::host::host;
use super::{bit, buffer, cjson, cmsgpack, packing, redis};

const REMOVED: [&str; 7] = ["dofile", "getfenv", "load", "loadfile", "newproxy", "print", "setfenv"];

unsafe extern "C" {
    fn luaopen_base(lua: Lua) -> c_int;
    fn luaopen_math(lua: Lua) -> c_int;
    fn luaopen_string(lua: Lua) -> c_int;
    fn luaopen_table(lua: Lua) -> c_int;
}

extern "C" fn open_standard(lua: Lua) -> c_int {
    for open in [luaopen_base, luaopen_math, luaopen_string, luaopen_table] {
        // SAFETY: Lua has called this function, as they require.
        unsafe { open(lua) };
        lua.set_top(0);
    }
    0
}

/// Returns the settings of the global `cjson`.
pub fn install(lua: Lua) -> *mut cjson::Settings {
    lua.push_closure(open_standard, 0);
    lua.call(0, 0);
    lua.field(GLOBALS, "math");
    lua.set_functions(&[("random", random), ("randomseed", randomseed)]);
    lua.field(GLOBALS, "string");
    lua.set_functions(&[("rep", repeat)]);
    lua.push_nil();
    lua.set_field("dump");

    lua.push_copy(GLOBALS);
    for name in REMOVED {
        lua.push_nil();
        lua.set_field(name);
    }
    lua.set_functions(&[("pcall", pcall), ("collectgarbage", collectgarbage), ("loadstring", loadstring)]);
    let libraries: [(_, &[(_, Function)]); 3] =
        [("bit", bit::FUNCTIONS), ("cmsgpack", cmsgpack::FUNCTIONS), ("struct", packing::FUNCTIONS)];
    for (name, functions) in libraries {
        lua.push_table(0, 0);
        lua.set_functions(functions);
        lua.set_field(name);
    }
    redis::push_library(lua);
    lua.set_field("redis");
    let settings = cjson::push_library(lua);
    lua.set_field("cjson");

    seal(lua);
    lua.push_string(b"");
    lua.push_metatable(-1);
    lua.set_readonly(-1, 1);
    // No library has a table in it.
    lua.each_pair(GLOBALS, |_, value| {
        if lua.type_of(value) == Type::Table {
            lua.set_readonly(value, 1);
        }
    });
    lua.set_top(0);
    settings
}

/// Makes the table at the top read-only, and lets the read of a missing field raise an error.
pub fn seal(lua: Lua) {
    lua.push_closure(missing_global, 0);
    lua.wrap("__index");
    lua.set_readonly(-1, 1);
    lua.set_metatable(-2);
    lua.set_readonly(-1, 1);
}

extern "C" fn missing_global(lua: Lua) -> c_int {
    if lua.string(2).is_none() {
        lua.fail(format_args!("the name of a global variable must be a string or number"));
    }
    lua.push_string(b"Script attempted to access nonexistent global variable '");
    lua.push_copy(2);
    lua.push_string(b"'");
    lua.concat(3);
    lua.raise_here()
}

/// As in Redis, it returns the error of a command as text, whereas `redis.pcall` returns a table.
extern "C" fn pcall(lua: Lua) -> c_int {
    lua.check_any(1);
    lua.push_bool(true);
    lua.insert(1);
    if lua.pcall(lua.top() - 2, ALL_RESULTS, 0) != 0 {
        if lua.type_of(2) == Type::Table && matches!(lua.field(2, "err"), Type::String | Type::Number) {
            lua.replace(2);
        }
        lua.set_top(2);
        lua.push_bool(false);
        lua.replace(1);
    }
    lua.top()
}

/// Lua's own keeps the chunk's whole name, by default its text, and reads all of that for each error without a pause.
extern "C" fn loadstring(lua: Lua) -> c_int {
    const NAME_BYTES_MAX: usize = 256; // an error shows less
    let text = lua.check_string(1);
    let name = if lua.type_of(2) == Type::Nil { text } else { lua.check_string(2) };
    let mut terminated = [0; NAME_BYTES_MAX + 1];
    let length = name.len().min(NAME_BYTES_MAX);
    terminated[..length].copy_from_slice(&name[..length]);
    // Pushing a string lets the collector take its step, as it takes none in the parser.
    lua.push_string(b"");
    lua.pop(1);
    lua.push_nil(); // the first result of a failure
    let mut is_compiled = false;
    // The parser does not anchor the chunk's name (CVE-2025-49844).
    lua.without_collector(|| {
        is_compiled = lua.compile(text, CStr::from_bytes_until_nul(&terminated).unwrap_or_default());
    });
    if is_compiled { 1 } else { 2 }
}

/// The options that tune or stop the collector do nothing: they would outlast the script.
extern "C" fn collectgarbage(lua: Lua) -> c_int {
    const COLLECT: c_int = 2;
    const KIB: c_int = 3;
    const BYTES: c_int = 4;
    const STEP: c_int = 5;
    let options = [c"collect", c"count", c"step", c"setpause", c"setstepmul", c"stop", c"restart"];
    match lua.check_option(1, Some(c"collect"), &options) {
        0 => lua.push_number(lua.collect(COLLECT, 0).into()),
        1 => lua.push_number(f64::from(lua.collect(KIB, 0)) + f64::from(lua.collect(BYTES, 0)) / 1024.0),
        2 => lua.push_bool(lua.collect(STEP, lua.integer_or(2, 0).clamp(0, 1 << 20) as c_int) != 0),
        3 | 4 => lua.push_number(200.0),
        _ => lua.push_number(0.0),
    }
    1
}

/// Lua's own copies and hashes a long result many times, and finds out late that it is too long.
extern "C" fn repeat(lua: Lua) -> c_int {
    let (text, count) = (lua.check_string(1), (lua.check_integer(2) as c_int).max(0) as usize);
    let (buffer, size) = (buffer::empty(), text.len().saturating_mul(count));
    buffer.reserve(size);
    buffer.add(&text[..text.len().min(size)]);
    // There is room, so the bytes stay where they are.
    while let missing @ 1.. = size - buffer.bytes().len() {
        buffer.add(&buffer.bytes()[..missing.min(buffer.bytes().len())]);
    }
    lua.push_string(buffer.bytes());
    1
}

/// POSIX's `lrand48`, as in Redis, so a seed gives the same numbers.
extern "C" fn random(lua: Lua) -> c_int {
    let state = host().random.get().wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) % (1 << 48);
    host().random.set(state);
    let share = ((state >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let bound = |argument| f64::from(lua.check_integer(argument) as i32);
    let (low, high) = match lua.top() {
        0 => {
            lua.push_number(share);
            return 1;
        }
        1 => (1.0, bound(1)),
        2 => (bound(1), bound(2)),
        _ => lua.fail(format_args!("wrong number of arguments")),
    };
    if low > high {
        lua.bad_argument(lua.top(), format_args!("interval is empty"));
    }
    lua.push_number((share * (high - low + 1.0)).floor() + low);
    1
}

extern "C" fn randomseed(lua: Lua) -> c_int {
    host().random.set(u64::from(lua.check_integer(1) as u32) << 16 | 0x330E);
    0
}
