//! The library `bit`, on signed numbers of 32 bits: https://bitop.luajit.org/api.html

use std::ffi::c_int;

use super::api::{Function, Lua};
use super::buffer;
use super::host::work;

macro_rules! function {
    ($lua:ident => $result:expr) => {{
        extern "C" fn function($lua: Lua) -> c_int {
            $lua.push_number(f64::from($result as i32));
            1
        }
        function
    }};
}

pub const FUNCTIONS: &[(&str, Function)] = &[
    ("tobit", function!(lua => bits(lua, 1))),
    ("bnot", function!(lua => !bits(lua, 1))),
    ("bswap", function!(lua => bits(lua, 1).swap_bytes())),
    ("band", function!(lua => fold(lua, |left, right| left & right))),
    ("bor", function!(lua => fold(lua, |left, right| left | right))),
    ("bxor", function!(lua => fold(lua, |left, right| left ^ right))),
    ("lshift", function!(lua => bits(lua, 1).wrapping_shl(bits(lua, 2)))),
    ("rshift", function!(lua => bits(lua, 1).wrapping_shr(bits(lua, 2)))),
    ("arshift", function!(lua => bits(lua, 1).cast_signed().wrapping_shr(bits(lua, 2)).cast_unsigned())),
    ("rol", function!(lua => bits(lua, 1).rotate_left(bits(lua, 2)))),
    ("ror", function!(lua => bits(lua, 1).rotate_right(bits(lua, 2)))),
    ("tohex", tohex),
];

/// Adding 2^52 + 2^51 rounds a number, and leaves it modulo 2^32 in the lowest bits.
fn bits(lua: Lua, argument: c_int) -> u32 {
    work(8);
    (lua.check_number(argument) + (3u64 << 51) as f64).to_bits() as u32
}

fn fold(lua: Lua, combine: fn(u32, u32) -> u32) -> u32 {
    (2..=lua.top()).rev().fold(bits(lua, 1), |result, argument| combine(result, bits(lua, argument)))
}

/// A negative count asks for capitals.
extern "C" fn tohex(lua: Lua) -> c_int {
    let (value, count) = (bits(lua, 1), if lua.top() < 2 { 8 } else { bits(lua, 2) as i32 });
    let buffer = buffer::empty();
    match count < 0 {
        true => buffer.add_formatted(format_args!("{value:08X}")),
        false => buffer.add_formatted(format_args!("{value:08x}")),
    }
    lua.push_string(&buffer.bytes()[8 - count.unsigned_abs().min(8) as usize..]);
    1
}
