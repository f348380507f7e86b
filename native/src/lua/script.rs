//! What a machine's stack runs: one script after the other, from its text to its reply.

use std::ffi::c_int;
use std::slice;

use pyo3::ffi;

use super::api::{Lua, Type, GLOBALS, REGISTRY};
use super::buffer::{self, span, until_nul};
use super::host::{host, Event};
use super::{cjson, globals, replies};

/// The slots of `run`.
const HANDLER: c_int = 1;
const RESULT: c_int = 2;

pub fn serve() -> ! {
    let lua = Lua::new();
    let settings = globals::install(lua);
    lua.push_closure(explain, 0);
    loop {
        // SAFETY: the library keeps its settings alive.
        unsafe { settings.write(cjson::Settings::DEFAULT) };
        let event = run(lua);
        lua.set_top(HANDLER);
        host().send(host().buffer.bytes());
        host().suspend(event);
    }
}

/// Leaves the reply, or the text of the error, in the buffer. Outside of `pcall`, it does nothing that can raise.
fn run(lua: Lua) -> Event {
    let job = host().job.get();
    if !push_compiled(lua, job.text, job.digest) {
        let buffer = buffer::empty();
        buffer.add(b"ERR Error compiling script (new function): ");
        replies::add_error(buffer, lua.string(RESULT).unwrap_or_default());
        return Event::Failed;
    }
    let Some([keys, arguments]) = job.inputs else {
        buffer::empty().add(b"+OK\r\n");
        return Event::Returned;
    };
    lua.set_readonly(GLOBALS, 0);
    set_strings(lua, b"KEYS", keys);
    set_strings(lua, b"ARGV", arguments);
    lua.set_readonly(GLOBALS, 1);
    if lua.pcall(0, 1, HANDLER) == 0 {
        return replies::write_result(lua, RESULT);
    }
    let (buffer, is_explained) = (buffer::empty(), lua.type_of(RESULT) == Type::Table);
    if is_explained {
        lua.get_item(RESULT, 2);
        lua.get_item(RESULT, 1);
    } else {
        buffer.add(b"ERR "); // `explain` itself has failed
    }
    replies::add_error(buffer, lua.string(-1).unwrap_or_default());
    if is_explained && lua.type_of(-2) == Type::Number {
        buffer.add(b" script: ");
        buffer.add(job.digest);
        buffer.add_formatted(format_args!(", on @user_script:{}.", lua.number(-2)));
    }
    Event::Failed
}

/// The registry has the compiled scripts, by digest. None is removed: Python drops a machine that has become large.
fn push_compiled(lua: Lua, text: &[u8], digest: &[u8]) -> bool {
    lua.push_string(digest);
    lua.get(REGISTRY);
    if lua.type_of(-1) == Type::Other {
        return true;
    }
    lua.pop(1);
    let shebang = if text.starts_with(b"#!") { span(text, |byte| byte != b'\n') } else { 0 };
    let is_compiled = lua.compile(&text[shebang..], c"@user_script");
    if is_compiled && !digest.is_empty() {
        lua.push_string(digest);
        lua.push_copy(-2);
        lua.set(REGISTRY);
    }
    is_compiled
}

fn set_strings(lua: Lua, name: &[u8], tuple: *mut ffi::PyObject) {
    // SAFETY: the machine keeps this tuple alive, and has checked that its items are bytes.
    let count = unsafe { ffi::PyTuple_Size(tuple) };
    lua.push_string(name);
    lua.push_table(count as c_int, 0);
    for at in 0..count {
        lua.push_string(unsafe {
            let item = ffi::PyTuple_GetItem(tuple, at);
            slice::from_raw_parts(ffi::PyBytes_AsString(item).cast(), ffi::PyBytes_Size(item) as usize)
        });
        lua.set_item(-2, at as c_int + 1);
    }
    lua.set(GLOBALS);
}

/// The handler of errors. Returns a list of the error's text and its line.
extern "C" fn explain(lua: Lua) -> c_int {
    let field = (lua.type_of(1) == Type::Table).then(|| lua.field(1, "err"));
    match field {
        Some(Type::String | Type::Number) => {}
        Some(Type::Nil) => lua.push_string(b"ERR unknown error"),
        _ => {
            lua.push_string(b"ERR ");
            lua.field(GLOBALS, "tostring");
            lua.push_copy(1);
            lua.call(1, 1);
            let text = until_nul(lua.string(-1).unwrap_or_default());
            lua.push_string(text);
            lua.replace(-2);
            lua.concat(2);
        }
    }
    lua.push_table(2, 0);
    lua.insert(-2);
    lua.set_item(-2, 1);
    if let Some(line) = lua.current_line() {
        lua.push_number(line.into());
        lua.set_item(-2, 2);
    }
    1
}
