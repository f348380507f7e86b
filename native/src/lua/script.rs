//! What a machine's stack runs: one script or function after the other, from its text to its reply.

use std::ffi::c_int;
use std::slice;

use pyo3::ffi;

use super::api::{GLOBALS, Lua, REGISTRY, Type};
use super::buffer::{self, span, until_nul};
use super::host::{Event, Job, host};
use super::{cjson, functions, globals, replies};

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
    let shebang = if job.text.starts_with(b"#!") { span(job.text, |byte| byte != b'\n') } else { 0 };
    let code = &job.text[shebang..];
    match job.function {
        None => run_script(lua, job, code),
        Some(name) => run_function(lua, job, code, name),
    }
}

fn run_script(lua: Lua, job: Job, code: &[u8]) -> Event {
    if !push_compiled(lua, code, job.digest) {
        let buffer = buffer::empty();
        buffer.add(b"ERR Error compiling script (new function): ");
        replies::add_error(buffer, lua.string(RESULT).unwrap_or_default());
        return Event::Failed;
    }
    let Some([keys, arguments]) = job.inputs else {
        buffer::empty().add(b"+OK\r\n");
        return Event::Returned;
    };
    push_strings(lua, keys);
    push_strings(lua, arguments);
    set_keys_and_argv(lua);
    call(lua, job.digest, "user_script")
}

fn run_function(lua: Lua, job: Job, code: &[u8], name: &[u8]) -> Event {
    lua.push_nil();
    lua.push_nil();
    set_keys_and_argv(lua); // the last script may have been another user's
    if !functions::push_library(lua, code, job.digest) {
        return Event::Failed;
    }
    let Some([keys, arguments]) = job.inputs else {
        functions::write_declarations(lua);
        return Event::Returned;
    };
    lua.push_string(name);
    lua.get(RESULT);
    lua.replace(RESULT);
    push_strings(lua, keys);
    push_strings(lua, arguments);
    call(lua, name, "user_function")
}

/// Calls the value at `RESULT` with those above it. `name` and `chunk` are for the text of an error.
fn call(lua: Lua, name: &[u8], chunk: &str) -> Event {
    if lua.pcall(lua.top() - RESULT, 1, HANDLER) == 0 {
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
        buffer.add(name);
        buffer.add_formatted(format_args!(", on @{chunk}:{}.", lua.number(-2)));
    }
    Event::Failed
}

/// The registry has the compiled scripts, by digest. None is removed: Python drops a machine that has become large.
fn push_compiled(lua: Lua, code: &[u8], digest: &[u8]) -> bool {
    lua.push_string(digest);
    lua.get(REGISTRY);
    if lua.type_of(-1) == Type::Other {
        return true;
    }
    lua.pop(1);
    let is_compiled = lua.compile(code, c"@user_script");
    if is_compiled && !digest.is_empty() {
        lua.push_string(digest);
        lua.push_copy(-2);
        lua.set(REGISTRY);
    }
    is_compiled
}

/// Pops two values into these globals.
fn set_keys_and_argv(lua: Lua) {
    lua.set_readonly(GLOBALS, 0);
    for name in [b"ARGV", b"KEYS"] {
        lua.push_string(name);
        lua.insert(-2);
        lua.set(GLOBALS);
    }
    lua.set_readonly(GLOBALS, 1);
}

fn push_strings(lua: Lua, tuple: *mut ffi::PyObject) {
    // SAFETY: the machine keeps this tuple alive, and has checked that its items are bytes.
    let count = unsafe { ffi::PyTuple_Size(tuple) };
    lua.push_table(count as c_int, 0);
    for at in 0..count {
        lua.push_string(unsafe {
            let item = ffi::PyTuple_GetItem(tuple, at);
            slice::from_raw_parts(ffi::PyBytes_AsString(item).cast(), ffi::PyBytes_Size(item) as usize)
        });
        lua.set_item(-2, at as c_int + 1);
    }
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
