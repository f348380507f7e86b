//! The library `struct`: https://www.inf.puc-rio.br/~roberto/struct/

use std::ffi::c_int;

use super::api::{Function, Lua, Type};
use super::buffer::{self, span, until_nul};
use super::host::work;

pub const FUNCTIONS: &[(&str, Function)] = &[("pack", pack), ("unpack", unpack), ("size", size)];

const INTEGER_BYTES_MAX: usize = 32;

/// Reads the format, which is the first argument.
struct Format {
    lua: Lua,
    rest: &'static [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl Format {
    fn new(lua: Lua) -> Self {
        Format { lua, rest: until_nul(lua.check_string(1)), is_big_endian: false, alignment: 1 }
    }

    fn number_or(&mut self, default: usize) -> usize {
        let digits;
        (digits, self.rest) = self.rest.split_at(span(self.rest, |byte| byte.is_ascii_digit()));
        let number = digits.iter().try_fold(0i32, |number, digit| {
            work(2);
            number.checked_mul(10)?.checked_add((digit - b'0').into())
        });
        match number {
            None => self.lua.fail(format_args!("integral size overflow")),
            Some(_) if digits.is_empty() => default,
            Some(number) => number as usize,
        }
    }

    /// The next option and its size. One that stands for no data has the size 0, and is for `control`.
    fn next(&mut self) -> Option<(u8, usize)> {
        work(20);
        let option = *self.rest.split_off_first()?;
        let size = match option {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => self.number_or(1),
            b'i' | b'I' => match self.number_or(4) {
                size @ ..=INTEGER_BYTES_MAX => size,
                size => self.lua.fail(format_args!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}")),
            },
            _ => 0,
        };
        Some((option, size))
    }

    fn control(&mut self, option: u8) {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.number_or(8) {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => self.lua.fail(format_args!("alignment {other} is not a power of 2")),
            },
            _ => self.lua.bad_argument(1, format_args!("invalid format option '{}'", char::from(option))),
        }
    }

    fn padding(&self, position: usize, option: u8, size: usize) -> usize {
        if size == 0 || option == b'c' {
            return 0;
        }
        let unit = size.min(self.alignment);
        (unit - (position & (unit - 1))) & (unit - 1)
    }

    /// Converts between the lowest byte first and the format's order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn is_number(option: u8) -> bool {
    b"bBhHlLTiIfd".contains(&option)
}

fn bits_of(option: u8, number: f64) -> u64 {
    match option {
        b'f' => (number as f32).to_bits().into(),
        b'd' => number.to_bits(),
        // Beyond 64 bits, and for NaN, these are the results of Redis on x86.
        _ if number.is_nan() => 1 << 63,
        _ if number < 0.0 => number as i64 as u64,
        _ if number >= u64::MAX as f64 => 0,
        _ => number as u64,
    }
}

fn number_of(option: u8, size: usize, bits: u64) -> f64 {
    match option {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        _ if option.is_ascii_uppercase() => bits as f64,
        _ => {
            let unused = 64 - 8 * size.clamp(1, 8);
            ((bits << unused) as i64 >> unused) as f64
        }
    }
}

extern "C" fn pack(lua: Lua) -> c_int {
    let (mut format, buffer, mut argument) = (Format::new(lua), buffer::empty(), 1);
    lua.push_nil(); // the first missing argument
    while let Some((option, size)) = format.next() {
        buffer.add(&[0; INTEGER_BYTES_MAX][..format.padding(buffer.bytes().len(), option, size)]);
        match option {
            b'x' => buffer.add(&[0]),
            b'c' | b's' => {
                argument += 1;
                let text = lua.check_string(argument);
                match text.get(..if size == 0 { text.len() } else { size }) {
                    Some(text) => buffer.add(text),
                    None => lua.bad_argument(argument + 1, format_args!("string too short")), // as Redis counts
                }
                buffer.add(if option == b's' { &[0] } else { &[] });
            }
            _ if is_number(option) => {
                argument += 1;
                let mut bytes = [0; INTEGER_BYTES_MAX];
                bytes[..8].copy_from_slice(&bits_of(option, lua.check_number(argument)).to_le_bytes());
                format.reorder(&mut bytes[..size]);
                buffer.add(&bytes[..size]);
            }
            _ => format.control(option),
        }
    }
    lua.push_string(buffer.bytes());
    1
}

/// A size or position that a script has given. One that is negative or no number is beyond every string.
fn size_of(number: f64) -> usize {
    if number > -1.0 { (number as usize).min(usize::MAX / 2) } else { usize::MAX / 2 }
}

extern "C" fn unpack(lua: Lua) -> c_int {
    let (mut format, data) = (Format::new(lua), lua.check_string(2));
    let start = if lua.type_of(3) == Type::Nil { 1 } else { size_of(lua.check_number(3)) };
    let Some(mut position) = start.checked_sub(1) else {
        lua.bad_argument(3, format_args!("offset must be 1 or greater"));
    };
    let part = |position: usize, size: usize| match data.get(position..).and_then(|rest| rest.get(..size)) {
        Some(part) => part,
        None => lua.bad_argument(2, format_args!("data string too short")),
    };
    let arguments = lua.top();
    while let Some((option, mut size)) = format.next() {
        position += format.padding(position, option, size);
        let taken = part(position, size);
        if !lua.has_room(2) {
            lua.fail(format_args!("stack overflow (too many results)"));
        }
        match option {
            b'x' => {}
            b'c' if size == 0 => {
                if lua.top() == arguments || !lua.is_number(-1) {
                    lua.fail(format_args!("format 'c0' needs a previous size"));
                }
                size = size_of(lua.number(-1));
                lua.pop(1);
                lua.push_string(part(position, size));
            }
            b'c' => lua.push_string(taken),
            b's' => {
                let text = until_nul(&data[position..]);
                size = text.len() + 1;
                if position + size > data.len() {
                    lua.fail(format_args!("unfinished string in data"));
                }
                lua.push_string(text);
            }
            _ if is_number(option) => {
                let mut bytes = [0; INTEGER_BYTES_MAX];
                bytes[..size].copy_from_slice(taken);
                format.reorder(&mut bytes[..size]);
                lua.push_number(number_of(option, size, u64::from_le_bytes(std::array::from_fn(|at| bytes[at]))));
            }
            _ => format.control(option),
        }
        position += size;
    }
    lua.push_number(position as f64 + 1.0);
    lua.top() - arguments
}

extern "C" fn size(lua: Lua) -> c_int {
    let (mut format, mut position) = (Format::new(lua), 0);
    while let Some((option, size)) = format.next() {
        position += format.padding(position, option, size) + size;
        match option {
            b's' => lua.bad_argument(1, format_args!("option 's' has no fixed size")),
            b'c' if size == 0 => lua.bad_argument(1, format_args!("option 'c0' has no fixed size")),
            _ if option.is_ascii_alphanumeric() => {}
            _ => format.control(option),
        }
    }
    lua.push_number(position as f64);
    1
}
