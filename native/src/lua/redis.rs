//! The library `redis`: https://redis.io/docs/latest/develop/programmability/lua-api/

use std::ffi::c_int;

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};

use super::api::{Lua, Type};
use super::buffer::{self, span, until_nul};
use super::host::{Answer, Event, host, work};
use super::replies;

const WRONG_ARGUMENTS: &str = "wrong number or type of arguments";

pub fn push_library(lua: Lua) {
    push_basics(lua);
    lua.set_functions(&[
        ("call", call),
        ("pcall", pcall),
        ("acl_check_cmd", acl_check_cmd),
        ("sha1hex", sha1hex),
        ("status_reply", status_reply),
        ("error_reply", error_reply),
        ("setresp", setresp),
        ("set_repl", set_repl),
        ("replicate_commands", constant::<true>),
        ("breakpoint", constant::<false>),
        ("debug", debug),
    ]);
    set_numbers(lua, &[("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)]);
}

/// Pushes the part of `redis` that is also there while a library of functions is loaded.
pub fn push_basics(lua: Lua) {
    lua.push_table(0, 0);
    lua.set_functions(&[("log", log)]);
    set_numbers(lua, &[("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)]);
    set_numbers(lua, &[("REDIS_VERSION_NUM", 0x07_02_00)]);
    lua.push_string(b"7.2.0");
    lua.set_field("REDIS_VERSION");
}

fn set_numbers(lua: Lua, numbers: &[(&str, i32)]) {
    for &(name, number) in numbers {
        lua.push_number(number.into());
        lua.set_field(name);
    }
}

fn push_error(lua: Lua, text: &str) -> c_int {
    lua.push_string(b"ERR ");
    lua.push_string(text.as_bytes());
    lua.concat(2);
    lua.wrap("err");
    1
}

pub fn refuse(lua: Lua, text: &str) -> ! {
    push_error(lua, text);
    lua.raise()
}

/// Hands the arguments to the parser, and pushes Python's answer. Returns false if that is an error.
fn ask(lua: Lua, event: Event) -> bool {
    let (host, count, mut size) = (host(), lua.top(), 0);
    if count == 0 {
        push_error(lua, "Please specify at least one argument for this redis lib call");
        return false;
    }
    for argument in 1..=count {
        work(10);
        match lua.type_of(argument) {
            Type::String => size += lua.length(argument),
            Type::Number => {}
            _ => {
                push_error(lua, "Lua redis lib command arguments must be strings or integers");
                return false;
            }
        }
    }
    if size > host.limits.command_bytes {
        host.abort(Event::TooLarge);
    }
    for argument in 1..=count {
        if lua.type_of(argument) == Type::Number {
            // Not `tostring`, which keeps only 14 digits. Adding 0 takes the sign from -0.
            let buffer = buffer::empty();
            replies::add_double(buffer, lua.number(argument) + 0.0);
            lua.push_string(buffer.bytes());
            lua.replace(argument);
        }
        let word = lua.string(argument).unwrap_or_default();
        work(40 + word.len() / 4); // the parser copies it
        host.words.borrow_mut().push(word);
    }
    host.suspend(event);
    lua.set_top(0);
    match host.answer.get() {
        Answer::Integer(number) => lua.push_number(number as f64),
        Answer::String(bytes) => lua.push_string(bytes),
        Answer::Encoded(mut data) => {
            let is_error = data.starts_with(b"-");
            replies::push_reply(lua, &mut data);
            return !is_error;
        }
    }
    true
}

extern "C" fn call(lua: Lua) -> c_int {
    if !ask(lua, Event::Calls) {
        lua.raise();
    }
    1
}

extern "C" fn pcall(lua: Lua) -> c_int {
    ask(lua, Event::Calls);
    1
}

extern "C" fn acl_check_cmd(lua: Lua) -> c_int {
    if !ask(lua, Event::Checks) {
        lua.raise();
    }
    lua.push_bool(lua.number(-1) == 1.0);
    1
}

extern "C" fn sha1hex(lua: Lua) -> c_int {
    if lua.top() != 1 {
        refuse(lua, "wrong number of arguments");
    }
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    for piece in lua.string(1).unwrap_or_default().chunks(4096) {
        context.update(piece);
        work(4 * piece.len());
    }
    work(1000);
    let buffer = buffer::empty();
    context.finish().as_ref().iter().for_each(|byte| buffer.add_formatted(format_args!("{byte:02x}")));
    lua.push_string(buffer.bytes());
    1
}

extern "C" fn status_reply(lua: Lua) -> c_int {
    if lua.top() != 1 || lua.type_of(1) != Type::String {
        return push_error(lua, WRONG_ARGUMENTS);
    }
    lua.wrap("ok");
    1
}

/// The first of several words is the error's code.
extern "C" fn error_reply(lua: Lua) -> c_int {
    if lua.top() != 1 || lua.type_of(1) != Type::String {
        return push_error(lua, WRONG_ARGUMENTS);
    }
    let text = until_nul(lua.check_string(1));
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (code, message) = match text.split_at(span(text, |byte| byte != b' ')) {
        (code, [_, message @ ..]) => (code, message),
        _ => (&b"ERR"[..], text),
    };
    let buffer = buffer::empty();
    [code, b" ", replies::trimmed(message)].iter().for_each(|part| buffer.add(part));
    lua.push_string(buffer.bytes());
    lua.wrap("err");
    1
}

extern "C" fn setresp(lua: Lua) -> c_int {
    if lua.top() != 1 {
        refuse(lua, "redis.setresp() requires one argument.");
    }
    match lua.number(1) as i32 {
        version @ (2 | 3) => host().is_resp3.set(version == 3),
        _ => refuse(lua, "RESP version must be 2 or 3."),
    }
    0
}

// --- These only check their arguments. The log has what a script did, so there is no replication to choose. ---

extern "C" fn log(lua: Lua) -> c_int {
    if lua.top() < 2 {
        refuse(lua, "redis.log() requires two arguments or more.");
    } else if !lua.is_number(1) {
        refuse(lua, "First argument must be a number (log level).");
    } else if !(0..=3).contains(&(lua.number(1) as i32)) {
        refuse(lua, "Invalid debug level.");
    }
    0
}

extern "C" fn set_repl(lua: Lua) -> c_int {
    if lua.top() != 1 {
        refuse(lua, "redis.set_repl() requires one argument.");
    } else if !(0..=3).contains(&(lua.number(1) as i32)) {
        refuse(lua, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.");
    }
    0
}

extern "C" fn constant<const VALUE: bool>(lua: Lua) -> c_int {
    lua.push_bool(VALUE);
    1
}

extern "C" fn debug(_: Lua) -> c_int {
    0
}
