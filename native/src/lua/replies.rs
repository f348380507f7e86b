//! RESP to Lua for the replies of commands, and Lua to RESP for a script's result. The rules are those of
//! https://redis.io/docs/latest/develop/programmability/lua-api/#data-type-conversion

use std::ffi::c_int;
use std::str::{FromStr, from_utf8};

use super::api::{Lua, Type};
use super::buffer::{self, Buffer, span, until_nul};
use super::host::{Event, host, work};
use crate::resp::doubles::format_double;

const CRLF: &[u8] = b"\r\n";

// --- RESP to Lua ---

fn take<'a>(data: &mut &'a [u8], size: usize) -> &'a [u8] {
    let taken = data.get(..size).unwrap_or_default();
    *data = data.get(size.saturating_add(CRLF.len())..).unwrap_or_default();
    taken
}

fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    from_utf8(text).ok()?.parse().ok()
}

/// Pushes the first reply of `data`, which the node's own encoder has written.
pub fn push_reply(lua: Lua, data: &mut &[u8]) {
    work(20);
    let line = take(data, span(data, |byte| byte != b'\r'));
    let (Some((&mark, head)), true) = (line.split_first(), lua.has_room(6)) else {
        lua.fail(format_args!("reached lua stack limit"));
    };
    let text = |name| {
        lua.push_string(head);
        lua.wrap(name);
    };
    match (mark, parse::<u32>(head)) {
        (b':', _) => lua.push_number(parse::<i64>(head).unwrap_or_default() as f64),
        (b'+', _) => text("ok"),
        (b'-', _) => text("err"),
        (b'(', _) => text("big_number"),
        (b'#', _) => lua.push_bool(head == b"t"),
        (b'_', _) => lua.push_nil(),
        (b',', _) => {
            lua.push_number(parse(head).unwrap_or(f64::NAN));
            lua.wrap("double");
        }
        (_, None) => lua.push_bool(false),
        (b'$', Some(size)) => lua.push_string(take(data, size as usize)),
        (b'=', Some(size)) => {
            let text = take(data, size as usize);
            lua.push_string(text.get(4..).unwrap_or_default());
            lua.wrap("string");
            lua.push_string(text.get(..3).unwrap_or_default());
            lua.set_field("format");
            lua.wrap("verbatim_string");
        }
        (b'%' | b'~', Some(count)) => {
            lua.push_table(0, 0);
            for _ in 0..count {
                push_reply(lua, data);
                if mark == b'%' {
                    push_reply(lua, data);
                } else {
                    lua.push_bool(true);
                }
                lua.set(-3);
            }
            lua.wrap(if mark == b'%' { "map" } else { "set" });
        }
        (_, Some(count)) => {
            lua.push_table(count as c_int, 0);
            for position in 1..=count as c_int {
                push_reply(lua, data);
                lua.set_item(-2, position);
            }
        }
    }
}

// --- Lua to RESP ---

fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Without line ends at either side.
pub fn trimmed(text: &[u8]) -> &[u8] {
    let mut text = &text[span(text, is_line_end)..];
    while let [rest @ .., b'\r' | b'\n'] = text {
        work(2);
        text = rest;
    }
    text
}

fn add_line(buffer: &Buffer, mut text: &[u8]) {
    while let (line, [_, rest @ ..]) = text.split_at(span(text, |byte| !is_line_end(byte))) {
        buffer.add(line);
        buffer.add(b" ");
        text = rest;
    }
    buffer.add(text);
}

pub fn add_error(buffer: &Buffer, text: &[u8]) {
    add_line(buffer, trimmed(until_nul(&text[..text.len().min(host().limits.error_bytes)])));
}

/// The digits, and how many there are. The `String` is gone before anything can pause.
fn double_text(number: f64) -> ([u8; 32], usize) {
    let (text, mut bytes) = (format_double(number), [0; 32]);
    bytes.iter_mut().zip(text.bytes()).for_each(|(to, from)| *to = from);
    (bytes, text.len().min(32))
}

pub fn add_double(buffer: &Buffer, number: f64) {
    let (bytes, size) = double_text(number);
    work(150);
    buffer.add(&bytes[..size]);
}

/// Writes a script's result into the buffer. Of an error, it writes only the text.
pub fn write_result(lua: Lua, index: c_int) -> Event {
    let writer = Writer { lua, out: buffer::empty(), is_resp3: host().job.get().is_resp3 };
    if lua.type_of(index) == Type::Table && lua.field(index, "err") == Type::String {
        add_error(writer.out, writer.top_string());
        return Event::Failed;
    }
    // A table's header has its count, so the collector must not take anything out of a weak table meanwhile.
    lua.without_collector(|| writer.value(index));
    Event::Returned
}

struct Writer {
    lua: Lua,
    out: &'static Buffer,
    is_resp3: bool,
}

impl Writer {
    fn top_string(&self) -> &'static [u8] {
        self.lua.string(-1).unwrap_or_default()
    }

    fn header(&self, mark: &[u8], number: impl itoa::Integer) {
        self.out.add(mark);
        self.out.add_integer(number);
        self.out.add(CRLF);
    }

    fn bulk(&self, bytes: &[u8]) {
        self.header(b"$", bytes.len());
        self.out.add(bytes);
        self.out.add(CRLF);
    }

    fn line(&self, mark: &[u8], text: &[u8]) {
        self.out.add(mark);
        add_line(self.out, text);
        self.out.add(CRLF);
    }

    /// A line in RESP3, and a string in RESP2.
    fn number_text(&self, mark: &[u8], text: &[u8]) {
        if self.is_resp3 {
            return self.line(mark, text);
        }
        self.header(b"$", text.len());
        self.line(b"", text);
    }

    fn value(&self, index: c_int) {
        let (lua, out) = (self.lua, self.out);
        match lua.type_of(index) {
            Type::String => self.bulk(lua.string(index).unwrap_or_default()),
            Type::Number => {
                // What does not fit is the lowest integer, as with Redis on x86.
                let number = lua.number(index);
                self.header(b":", if number < i64::MAX as f64 { number as i64 } else { i64::MIN });
            }
            Type::Boolean if host().is_resp3.get() => match self.is_resp3 {
                true => out.add(if lua.is_true(index) { b"#t\r\n" } else { b"#f\r\n" }),
                false => self.header(b":", u8::from(lua.is_true(index))),
            },
            Type::Boolean if lua.is_true(index) => self.header(b":", 1),
            Type::Table if !lua.has_room(8) => out.add(b"-ERR reached lua stack limit\r\n"),
            Type::Table => {
                let top = lua.top();
                if !self.special(index) {
                    self.array(index);
                }
                lua.set_top(top);
            }
            _ => out.add(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" }),
        }
    }

    /// Pushes the field if it has this type.
    fn has(&self, table: c_int, name: &str, kind: Type) -> bool {
        let has = self.lua.field(table, name) == kind;
        self.lua.pop((!has).into());
        has
    }

    /// Writes a table that stands for something other than an array. Returns false if it is none.
    fn special(&self, table: c_int) -> bool {
        let (lua, inner) = (self.lua, self.lua.top() + 1);
        if self.has(table, "err", Type::String) {
            self.out.add(b"-");
            add_error(self.out, self.top_string());
            self.out.add(CRLF);
        } else if self.has(table, "ok", Type::String) {
            self.line(b"+", until_nul(self.top_string()));
        } else if self.has(table, "double", Type::Number) {
            let (bytes, size) = double_text(lua.number(-1));
            self.number_text(b",", &bytes[..size]);
        } else if self.has(table, "big_number", Type::String) {
            self.number_text(b"(", self.top_string());
        } else if self.verbatim(table) {
        } else if self.has(table, "map", Type::Table) {
            let count = lua.count_pairs(inner);
            self.header(if self.is_resp3 { b"%" } else { b"*" }, if self.is_resp3 { count } else { 2 * count });
            lua.each_pair(inner, |key, value| [key, value].into_iter().for_each(|index| self.value(index)));
        } else if self.has(table, "set", Type::Table) {
            self.header(if self.is_resp3 { b"~" } else { b"*" }, lua.count_pairs(inner));
            lua.each_pair(inner, |key, _| self.value(key));
        } else {
            return false;
        }
        true
    }

    fn verbatim(&self, table: c_int) -> bool {
        let (lua, inner) = (self.lua, self.lua.top() + 1);
        let is_verbatim = self.has(table, "verbatim_string", Type::Table)
            && self.has(inner, "format", Type::String)
            && self.has(inner, "string", Type::String);
        if is_verbatim && self.is_resp3 {
            let format = until_nul(lua.string(-2).unwrap_or_default());
            self.header(b"=", self.top_string().len() + 4);
            (0..3).for_each(|at| self.out.add(format.get(at..=at).unwrap_or(b" ")));
            [b":", self.top_string(), CRLF].iter().for_each(|part| self.out.add(part));
        } else if is_verbatim {
            self.bulk(self.top_string());
        }
        lua.set_top(inner - 1);
        is_verbatim
    }

    /// It ends before the first nil.
    fn array(&self, table: c_int) {
        let lua = self.lua;
        let is_present = |position: &c_int| {
            lua.get_item(table, *position);
            let is_present = lua.type_of(-1) != Type::Nil;
            lua.pop(1);
            is_present
        };
        let count = (1..c_int::MAX).take_while(is_present).count();
        self.header(b"*", count);
        for position in 1..=count as c_int {
            lua.get_item(table, position);
            self.value(lua.top());
            lua.pop(1);
        }
    }
}
