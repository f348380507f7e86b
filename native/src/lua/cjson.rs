//! The library `cjson` 2.1.0, its settings and its encoder: https://kyne.au/~mark/software/lua-cjson-manual.html

use std::ffi::{CStr, c_int};

use super::api::{FIRST_UPVALUE, Function, Lua, Type};
use super::buffer::{self, Buffer, span};
use super::host::work;
use super::json_decode;

unsafe extern "C" {
    fn luai_number_text(text: *mut u8, number: f64, digits: c_int) -> c_int;
}

const SWITCH: &[&CStr] = &[c"off", c"on"];
const OFF: i32 = 0;
const NULL: i32 = 2;

/// Each instance of the library has its own. They are the upvalue of its functions.
#[derive(Clone, Copy)]
pub struct Settings {
    converts_sparse: i32,
    sparse_ratio: i32,
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    precision: i32,
    keeps_buffer: i32,
    encodes_invalid: i32,
    decodes_invalid: i32,
}

impl Settings {
    pub const DEFAULT: Settings = Settings {
        converts_sparse: OFF,
        sparse_ratio: 2,
        sparse_safe: 10,
        encode_depth: 1000,
        decode_depth: 1000,
        precision: 14,
        keeps_buffer: 1,
        encodes_invalid: OFF,
        decodes_invalid: 1,
    };
}

fn settings(lua: Lua) -> &'static mut Settings {
    // SAFETY: `push_library` has made this upvalue. Only one function of the library runs at a time.
    unsafe { &mut *lua.block(FIRST_UPVALUE).cast() }
}

/// A function that changes the settings that it is given, and returns all of them.
macro_rules! setting {
    ($count:literal: $($kind:ident($argument:literal, $field:ident, $allowed:expr)),+) => {{
        extern "C" fn function(lua: Lua) -> c_int {
            if lua.top() > $count {
                lua.bad_argument($count + 1, format_args!("found too many arguments"));
            }
            lua.set_top($count);
            $($kind(lua, $argument, &mut settings(lua).$field, $allowed);)+
            $count
        }
        function
    }};
}

const FUNCTIONS: &[(&str, Function)] = &[
    ("encode", encode),
    ("decode", decode),
    ("new", new),
    (
        "encode_sparse_array",
        setting!(3: choice(1, converts_sparse, SWITCH), integer(2, sparse_ratio, (0, i32::MAX)), integer(3, sparse_safe, (0, i32::MAX))),
    ),
    ("encode_max_depth", setting!(1: integer(1, encode_depth, (1, i32::MAX)))),
    ("decode_max_depth", setting!(1: integer(1, decode_depth, (1, i32::MAX)))),
    ("encode_number_precision", setting!(1: integer(1, precision, (1, 14)))),
    ("encode_keep_buffer", setting!(1: choice(1, keeps_buffer, SWITCH))),
    ("encode_invalid_numbers", setting!(1: choice(1, encodes_invalid, &[c"off", c"on", c"null"]))),
    ("decode_invalid_numbers", setting!(1: choice(1, decodes_invalid, SWITCH))),
];

fn integer(lua: Lua, argument: c_int, setting: &mut i32, (least, most): (i32, i32)) {
    if lua.type_of(argument) != Type::Nil {
        let given = lua.check_integer(argument) as i32;
        if !(least..=most).contains(&given) {
            lua.bad_argument(1, format_args!("expected integer between {least} and {most}"));
        }
        *setting = given;
    }
    lua.push_number((*setting).into());
}

fn choice(lua: Lua, argument: c_int, setting: &mut i32, options: &[&CStr]) {
    match lua.type_of(argument) {
        Type::Nil => {}
        Type::Boolean => *setting = lua.is_true(argument).into(),
        _ => *setting = lua.check_option(argument, None, options),
    }
    match *setting {
        NULL => lua.push_string(b"null"),
        other => lua.push_bool(other != OFF),
    }
}

pub fn push_library(lua: Lua) -> *mut Settings {
    let settings = lua.push_block(size_of::<Settings>()).cast::<Settings>();
    // SAFETY: the block has that size, and Lua aligns it for every type.
    unsafe { settings.write(Settings::DEFAULT) };
    lua.push_table(0, 0);
    for (name, function) in FUNCTIONS {
        lua.push_copy(-2);
        lua.push_closure(*function, 1);
        lua.set_field(name);
    }
    for (name, text) in [("_NAME", b"cjson"), ("_VERSION", b"2.1.0")] {
        lua.push_string(text);
        lua.set_field(name);
    }
    lua.push_null();
    lua.set_field("null");
    lua.replace(-2);
    settings
}

extern "C" fn new(lua: Lua) -> c_int {
    push_library(lua);
    1
}

fn check_one_argument(lua: Lua) {
    if lua.top() != 1 {
        lua.bad_argument(1, format_args!("expected 1 argument"));
    }
}

extern "C" fn decode(lua: Lua) -> c_int {
    check_one_argument(lua);
    let settings = *settings(lua);
    json_decode::push_decoded(lua, lua.check_string(1), settings.decode_depth, settings.decodes_invalid != OFF);
    1
}

extern "C" fn encode(lua: Lua) -> c_int {
    check_one_argument(lua);
    let encoder = Encoder { lua, out: buffer::empty(), settings: *settings(lua) };
    encoder.value(1, 1);
    lua.push_string(encoder.out.bytes());
    1
}

struct Encoder {
    lua: Lua,
    out: &'static Buffer,
    settings: Settings,
}

impl Encoder {
    fn refuse(&self, index: c_int, reason: &str) -> ! {
        self.lua.fail(format_args!("Cannot serialise {}: {reason}", self.lua.type_name(index)))
    }

    fn value(&self, index: c_int, depth: i32) {
        let (lua, out) = (self.lua, self.out);
        work(10);
        match lua.type_of(index) {
            Type::String => self.string(index),
            Type::Number => self.number(index),
            Type::Boolean => out.add(if lua.is_true(index) { b"true" } else { b"false" }),
            Type::Nil | Type::Pointer => out.add(b"null"),
            Type::Table if depth > self.settings.encode_depth || !lua.has_room(3) => {
                lua.fail(format_args!("Cannot serialise, excessive nesting ({depth})"))
            }
            Type::Table => match self.array_length(index) {
                0 => self.object(index, depth),
                length => self.array(index, length, depth),
            },
            Type::Other => self.refuse(index, "type not supported"),
        }
    }

    /// 0 for an object, as which an empty table counts.
    fn array_length(&self, table: c_int) -> c_int {
        let Settings { converts_sparse, sparse_ratio, sparse_safe, .. } = self.settings;
        let (count, last) = self.lua.array_shape(table).unwrap_or_default();
        let is_sparse = sparse_ratio > 0 && last > count * i64::from(sparse_ratio) && last > sparse_safe.into();
        match c_int::try_from(last) {
            Ok(last) if !is_sparse => last,
            Ok(_) if converts_sparse == OFF => self.refuse(table, "excessively sparse array"),
            _ => 0,
        }
    }

    fn array(&self, table: c_int, length: c_int, depth: i32) {
        for position in 1..=length {
            self.out.add(if position == 1 { b"[" } else { b"," });
            self.lua.get_item(table, position);
            self.value(self.lua.top(), depth + 1);
            self.lua.pop(1);
        }
        self.out.add(b"]");
    }

    fn object(&self, table: c_int, depth: i32) {
        let (out, mut separator) = (self.out, &b""[..]);
        out.add(b"{");
        self.lua.each_pair(table, |key, value| {
            out.add(std::mem::replace(&mut separator, b","));
            match self.lua.type_of(key) {
                Type::String => self.string(key),
                Type::Number => {
                    out.add(b"\"");
                    self.number(key);
                    out.add(b"\"");
                }
                _ => self.refuse(key, "table key must be a number or string"),
            }
            out.add(b":");
            self.value(value, depth + 1);
        });
        out.add(b"}");
    }

    fn number(&self, index: c_int) {
        let (number, mut text) = (self.lua.number(index), [0; 32]);
        match self.settings.encodes_invalid {
            OFF if !number.is_finite() => self.refuse(index, "must not be NaN or Inf"),
            NULL if !number.is_finite() => self.out.add(b"null"),
            _ if number.is_nan() => self.out.add(b"nan"),
            _ => {
                // SAFETY: it writes at most 32 bytes.
                let size = unsafe { luai_number_text(text.as_mut_ptr(), number, self.settings.precision) };
                self.out.add(text.get(..size as usize).unwrap_or_default());
            }
        }
    }

    fn string(&self, index: c_int) {
        let (out, mut text) = (self.out, self.lua.string(index).unwrap_or_default());
        let needs_no_escape = |byte| !matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7F);
        out.reserve(text.len() + 2);
        out.add(b"\"");
        while let (verbatim, [byte, rest @ ..]) = text.split_at(span(text, needs_no_escape)) {
            out.add(verbatim);
            match json_decode::ESCAPES.iter().find(|(_, meaning)| meaning == byte) {
                Some((letter, _)) => out.add(&[b'\\', *letter]),
                None => out.add_formatted(format_args!("\\u{byte:04x}")),
            }
            work(20);
            text = rest;
        }
        out.add(text);
        out.add(b"\"");
    }
}
