//! `cjson.decode`. It takes what that library takes, which is more than JSON, and its errors have the same texts.

use std::ffi::c_int;
use std::ptr::null;

use super::api::Lua;
use super::buffer::{self, span};
use super::host::work;

unsafe extern "C" {
    fn luai_strtod(text: *const u8, end: *mut *const u8) -> f64;
}

/// The letter behind a backslash, and the byte that it stands for.
pub const ESCAPES: [(u8, u8); 8] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'/', b'/'), (b'b', 8), (b'f', 12), (b'n', b'\n'), (b'r', b'\r'), (b't', b'\t')];

#[derive(Clone, Copy, PartialEq)]
enum Token {
    Mark(u8),
    /// Its bytes are in `Decoder::string`.
    String,
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

struct Decoder {
    lua: Lua,
    text: &'static [u8],
    at: usize,
    /// Where the last token begins, or where it is wrong.
    start: usize,
    string: &'static [u8],
    depth_max: i32,
    takes_invalid_numbers: bool,
}

pub fn push_decoded(lua: Lua, text: &'static [u8], depth_max: i32, takes_invalid_numbers: bool) {
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        lua.fail(format_args!("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder { lua, text, at: 0, start: 0, string: b"", depth_max, takes_invalid_numbers };
    let first = decoder.next();
    decoder.push_value(first, 1);
    decoder.expect(Token::End, "the end");
}

impl Decoder {
    // --- values ---

    fn unexpected(&self, token: Token, wanted: &str) -> ! {
        let found = match token {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::String => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        };
        self.lua.fail(format_args!("Expected {wanted} but found {found} at character {}", self.start + 1))
    }

    fn expect(&mut self, expected: Token, wanted: &str) {
        let token = self.next();
        if token != expected {
            self.unexpected(token, wanted);
        }
    }

    fn push_value(&mut self, token: Token, depth: i32) {
        let lua = self.lua;
        match token {
            Token::String => lua.push_string(self.string),
            Token::Number(number) => lua.push_number(number),
            Token::Boolean(value) => lua.push_bool(value),
            Token::Null => lua.push_null(),
            Token::Mark(b'[' | b'{') if depth > self.depth_max || !lua.has_room(3) => {
                lua.fail(format_args!("Found too many nested data structures ({depth}) at character {}", self.at))
            }
            Token::Mark(mark @ (b'[' | b'{')) => self.push_table(mark == b'[', depth),
            _ => self.unexpected(token, "value"),
        }
    }

    fn push_table(&mut self, is_array: bool, depth: i32) {
        let (end, wanted) = if is_array { (b']', "comma or array end") } else { (b'}', "comma or object end") };
        self.lua.push_table(0, 0);
        let mut token = self.next();
        if token == Token::Mark(end) {
            return;
        }
        for position in 1..c_int::MAX {
            if is_array {
                self.push_value(token, depth + 1);
                self.lua.set_item(-2, position);
            } else if token == Token::String {
                self.lua.push_string(self.string);
                self.expect(Token::Mark(b':'), "colon");
                token = self.next();
                self.push_value(token, depth + 1);
                self.lua.set(-3);
            } else {
                self.unexpected(token, "object key string");
            }
            token = match self.next() {
                Token::Mark(b',') => self.next(),
                Token::Mark(mark) if mark == end => return,
                other => self.unexpected(other, wanted),
            };
        }
    }

    // --- tokens ---

    fn rest(&self) -> &'static [u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn next(&mut self) -> Token {
        work(10);
        self.at += span(self.rest(), |byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.start = self.at;
        let (token, size) = match self.rest() {
            [] | [0, ..] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b',' | b':'), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => return self.next_string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Boolean(true), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Boolean(false), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Null, 4),
            rest @ [b'-' | b'0'..=b'9', ..] if self.takes_invalid_numbers || !is_beyond_json(rest) => number(rest),
            [b'-' | b'0'..=b'9', ..] => (Token::Invalid("invalid number"), 0),
            rest if self.takes_invalid_numbers && is_beyond_json(rest) => number(rest),
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.at += size;
        token
    }

    /// It may have all raw control characters but NUL.
    fn next_string(&mut self) -> Token {
        let buffer = buffer::empty();
        self.at += 1;
        let problem = loop {
            let (verbatim, rest) = self.rest().split_at(span(self.rest(), |byte| !matches!(byte, b'"' | b'\\' | 0)));
            self.at += verbatim.len();
            if rest.starts_with(b"\"") && buffer.bytes().is_empty() {
                (self.string, self.at) = (verbatim, self.at + 1);
                return Token::String;
            }
            buffer.add(verbatim);
            work(10);
            match rest {
                [b'"', ..] => {
                    (self.string, self.at) = (buffer.bytes(), self.at + 1);
                    return Token::String;
                }
                [b'\\', b'u', ..] => {
                    let Some((character, size)) = unicode_escape(rest) else { break "invalid unicode escape code" };
                    buffer.add(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += size;
                }
                [b'\\', escape @ ..] => {
                    let known = ESCAPES.iter().find(|(letter, _)| escape.first() == Some(letter));
                    let Some((_, byte)) = known else { break "invalid escape code" };
                    buffer.add(&[*byte]);
                    self.at += 2;
                }
                _ => break "unexpected end of string",
            }
        };
        self.start = self.at;
        Token::Invalid(problem)
    }
}

/// The character, and the size of its one or two escapes.
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    let character = char::decode_utf16([unit(0)?, unit(6).unwrap_or_default()]).next()?.ok()?;
    Some((character, 6 * character.len_utf16()))
}

/// Does it begin with a number that C reads, but JSON forbids?
fn is_beyond_json(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        [a, b, c, ..] if matches!(&[a, b, c].map(u8::to_ascii_lowercase), b"inf" | b"nan") => true,
        _ => text.starts_with(b"+"),
    }
}

/// The longest beginning that `strtod` takes, and its size.
fn number(text: &[u8]) -> (Token, usize) {
    let word = &text[..span(text, |byte| byte.is_ascii_alphanumeric() || b"+-.()_".contains(&byte))];
    if word.len() <= 15 && word.iter().all(u8::is_ascii_digit) {
        let whole = word.iter().fold(0, |number, digit| 10 * number + u64::from(digit - b'0'));
        return (Token::Number(whole as f64), word.len());
    }
    let (buffer, mut end) = (buffer::empty(), null());
    buffer.add(word);
    buffer.add(&[0]);
    let start = buffer.bytes().as_ptr();
    // SAFETY: the text ends with NUL.
    let number = unsafe { luai_strtod(start, &mut end) };
    match end as usize - start as usize {
        0 => (Token::Invalid("invalid number"), 0),
        size => (Token::Number(number), size),
    }
}
