//! The library `cmsgpack`: https://github.com/antirez/lua-cmsgpack. Like it, this knows no binary or extension types.

use std::ffi::c_int;

use rmp::{Marker, encode};

use super::api::{Function, Lua, Type};
use super::buffer::{self, Buffer};
use super::host::work;

pub const FUNCTIONS: &[(&str, Function)] =
    &[("pack", pack), ("unpack", unpack), ("unpack_one", unpack_one), ("unpack_limit", unpack_limit)];

/// Deeper tables are packed as nil.
const DEPTH_MAX: c_int = 16;

extern "C" fn pack(lua: Lua) -> c_int {
    if lua.top() == 0 {
        lua.bad_argument(0, format_args!("MessagePack pack needs input."));
    }
    if !lua.has_room(3 * DEPTH_MAX) {
        lua.bad_argument(0, format_args!("Too many arguments for MessagePack pack."));
    }
    let buffer = buffer::empty();
    (1..=lua.top()).for_each(|argument| write(lua, buffer, argument, 0));
    lua.push_string(buffer.bytes());
    1
}

/// The buffer never fails, so the results of `encode` say nothing.
fn write(lua: Lua, mut out: &Buffer, index: c_int, depth: c_int) {
    work(15);
    match lua.type_of(index) {
        Type::String => {
            let text = lua.string(index).unwrap_or_default();
            let _ = encode::write_str_len(&mut out, text.len() as u32);
            out.add(text);
        }
        Type::Number => match lua.number(index) {
            whole if whole.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&whole) => {
                let _ = encode::write_sint(&mut out, whole as i64);
            }
            short if f64::from(short as f32) == short => drop(encode::write_f32(&mut out, short as f32)),
            long => drop(encode::write_f64(&mut out, long)),
        },
        Type::Boolean => drop(encode::write_bool(&mut out, lua.is_true(index))),
        Type::Table if depth < DEPTH_MAX => match lua.array_shape(index) {
            Some((count, last)) if count == last => {
                let _ = encode::write_array_len(&mut out, count as u32);
                for position in 1..=count as c_int {
                    lua.get_item(index, position);
                    write(lua, out, lua.top(), depth + 1);
                    lua.pop(1);
                }
            }
            _ => {
                let _ = encode::write_map_len(&mut out, lua.count_pairs(index) as u32);
                lua.each_pair(index, |key, value| [key, value].iter().for_each(|at| write(lua, out, *at, depth + 1)));
            }
        },
        _ => drop(encode::write_nil(&mut out)),
    }
}

struct Reader {
    lua: Lua,
    rest: &'static [u8],
}

impl Reader {
    fn take(&mut self, size: u64) -> &'static [u8] {
        match self.rest.split_off(..size as usize) {
            Some(taken) => taken,
            None => self.lua.fail(format_args!("Missing bytes in input.")),
        }
    }

    fn unsigned(&mut self, size: u64) -> u64 {
        self.take(size).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    fn push_value(&mut self) {
        let lua = self.lua;
        work(15);
        if !lua.has_room(3) {
            lua.fail(format_args!(
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)"
            ));
        }
        let marker = Marker::from_u8(self.unsigned(1) as u8);
        let number = match marker {
            Marker::FixPos(number) | Marker::FixStr(number) | Marker::FixArray(number) | Marker::FixMap(number) => {
                number.into()
            }
            Marker::U8 | Marker::I8 | Marker::Str8 => self.unsigned(1),
            Marker::U16 | Marker::I16 | Marker::Str16 | Marker::Array16 | Marker::Map16 => self.unsigned(2),
            Marker::U32 | Marker::I32 | Marker::F32 | Marker::Str32 | Marker::Array32 | Marker::Map32 => {
                self.unsigned(4)
            }
            Marker::U64 | Marker::I64 | Marker::F64 => self.unsigned(8),
            _ => 0,
        };
        match marker {
            Marker::Null => lua.push_nil(),
            Marker::True | Marker::False => lua.push_bool(marker == Marker::True),
            Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 => lua.push_number(number as f64),
            Marker::FixNeg(number) => lua.push_number(number.into()),
            Marker::I8 => lua.push_number((number as i8).into()),
            Marker::I16 => lua.push_number((number as i16).into()),
            Marker::I32 => lua.push_number((number as i32).into()),
            Marker::I64 | Marker::U64 => lua.push_number(number as i64 as f64), // both signed, as in Redis
            Marker::F32 => lua.push_number(f32::from_bits(number as u32).into()),
            Marker::F64 => lua.push_number(f64::from_bits(number)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => lua.push_string(self.take(number)),
            // The count is not trusted: a table grows only with what is there.
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                lua.push_table(0, 0);
                for position in 1..=number {
                    self.push_value();
                    lua.set_item(-2, position as c_int);
                }
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                lua.push_table(0, 0);
                for _ in 0..number {
                    self.push_value();
                    self.push_value();
                    lua.set(-3);
                }
            }
            _ => lua.fail(format_args!("Bad data format in input.")),
        }
    }
}

/// With a limit or an offset, the first result is the offset of the rest, or -1 at the end.
fn unpack_some(lua: Lua, limit: i32, offset: i32) -> c_int {
    let (data, is_whole) = (lua.check_string(1), limit == 0 && offset == 0);
    if offset < 0 || limit < 0 {
        lua.fail(format_args!("Invalid request to unpack with offset of {offset} and limit of {limit}."));
    }
    let Some(rest) = data.get(offset as usize..) else {
        lua.fail(format_args!("Start offset {offset} greater than input length {}.", data.len()));
    };
    let mut reader = Reader { lua, rest };
    lua.set_top(1);
    while !reader.rest.is_empty() && (is_whole || lua.top() <= limit) {
        reader.push_value();
    }
    if !is_whole {
        lua.push_number(if reader.rest.is_empty() { -1.0 } else { (data.len() - reader.rest.len()) as f64 });
        lua.insert(2);
    }
    lua.top() - 1
}

extern "C" fn unpack(lua: Lua) -> c_int {
    unpack_some(lua, 0, 0)
}

extern "C" fn unpack_one(lua: Lua) -> c_int {
    unpack_some(lua, 1, lua.integer_or(2, 0) as i32)
}

extern "C" fn unpack_limit(lua: Lua) -> c_int {
    unpack_some(lua, lua.check_integer(2) as i32, lua.integer_or(3, 0) as i32)
}
