//! Compiles Lua 5.1.5 from the crate `lua-src`, with lua/pacing.h and the changes below. src/lua.rs says why.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use lua_src as _; // only its files are used

/// The libraries `io`, `os`, `debug` and `package` and all about bytecode are not even compiled.
const UNITS: &str = "lapi lauxlib lbaselib lcode ldebug ldo lfunc lgc llex lmathlib lmem lobject lopcodes \
                     lparser lstate lstring lstrlib ltable ltablib ltm lvm lzio";

/// A file, a text that occurs once in it, and its replacement, in which `@` stands for that text.
const CHANGES: &[(&str, &str, &str)] = &[
    // Read-only tables: the scripts that use a state one after the other share its globals and libraries.
    ("lobject.h", "lu_byte lsizenode;", "lu_byte readonly; @"),
    ("ltable.c", "t->flags = cast_byte(~0);", "@ t->readonly = 0;"),
    ("lvm.c", "TValue *oldval = luaH_set(L, h, key);", "luai_writable(L, h); @"),
    ("lapi.c", "setobj2t(L, luaH_set(L, hvalue(t), L->top-2), L->top-1);", "luai_writable(L, hvalue(t)); @"),
    ("lapi.c", "setobj2t(L, luaH_setnum(L, hvalue(o), n), L->top-1);", "luai_writable(L, hvalue(o)); @"),
    ("lapi.c", "hvalue(obj)->metatable = mt;", "luai_writable(L, hvalue(obj)); @"),
    // Bytecode is not verified, so everything is parsed as text.
    ("ldo.c", "((c == LUA_SIGNATURE[0]) ? luaU_undump : luaY_parser)", "luaY_parser"),
    ("lapi.c", "luaU_dump(L, clvalue(o)->l.p, writer, data, 0)", "1"),
    // A function with `...` copies its fixed parameters, and needs room for them (CVE-2014-5461).
    ("ldo.c", "luaD_checkstack(L, p->maxstacksize);", "luaD_checkstack(L, p->maxstacksize + p->numparams);"),
    // A call costs more than other instructions.
    ("ldo.c", "cl = &clvalue(func)->l;", "@ luai_work(20);"),
    // The matcher recurses without a limit, and loops by `goto`.
    ("lstrlib.c", "init: /* using goto's", "if (luai_is_deep()) luaL_error(ms->L, \"pattern too complex\");\n@"),
    ("lstrlib.c", "optimize tail recursion */", "@ luai_work(6);"),
    // Lua hashes at most 32 bytes of a string, so similar strings collide. Redis hashes all, with this result.
    ("lstring.c", "for (l1=l; l1>=step; l1-=step)", "h = luai_hash(str, l); if (0)"),
    // Strings are ordered by their bytes, whatever the locale.
    ("lvm.c", "size_t lr = rs->tsv.len;", "@ return luai_order(l, ll, r, lr);"),
    // Lua can't collect when an allocation fails. So a cycle begins early enough, and keeps up with large allocations.
    ("lgc.c", "(g->estimate/100) * g->gcpause)", "luai_threshold(g->estimate))"),
    ("lgc.c", "g->gcdept += g->totalbytes - g->GCthreshold;", "lim += 4 * (g->totalbytes - g->GCthreshold);"),
];

/// Cargo tells a build script nothing about where a dependency is, so this asks.
fn lua_source() -> PathBuf {
    let output = Command::new(env::var("CARGO").unwrap())
        .args(["metadata", "--format-version=1", "--locked", "--filter-platform", &env::var("HOST").unwrap()])
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    let metadata = String::from_utf8(output.stdout).expect("JSON is UTF-8");
    let manifests = metadata.split("\"manifest_path\":\"").skip(1).filter_map(|rest| rest.split('"').next());
    let mut sources = manifests.map(|manifest| Path::new(manifest).with_file_name("lua-5.1.5"));
    sources.find(|source| source.is_dir()).expect("lua-src has Lua 5.1.5")
}

fn main() {
    println!("cargo::rerun-if-changed=lua");
    let copy = PathBuf::from(env::var("OUT_DIR").unwrap());
    for entry in fs::read_dir(lua_source()).unwrap() {
        let entry = entry.unwrap();
        fs::write(copy.join(entry.file_name()), fs::read(entry.path()).unwrap()).unwrap();
    }
    for (file, old, new) in CHANGES {
        let text = fs::read_to_string(copy.join(file)).unwrap();
        assert_eq!(text.matches(old).count(), 1, "{file} must have this once: {old}");
        fs::write(copy.join(file), text.replace(old, &new.replace('@', old))).unwrap();
    }
    cc::Build::new()
        .files(UNITS.split_whitespace().map(|unit| copy.join(unit).with_extension("c")))
        .file("lua/pacing.c")
        .includes([Path::new("lua"), &copy])
        .define("LUA_USER_H", "\"pacing.h\"")
        .define("LUA_USE_ULONGJMP", None) // without a system call for the signal mask
        .flag("-fwrapv") // Lua's checks for overflow, as in `unpack`, rely on it (CVE-2025-46817)
        .flag("-fvisibility=hidden")
        .flags(cfg!(feature = "sanitize").then_some("-fsanitize=address"))
        .opt_level(2) // in every profile, so that steps take about the time that they stand for
        .warnings(false)
        .compile("lua");
}
