"""tools/check_portable.py finds planted calls, and allows them where they belong."""

from pathlib import Path

import pytest

from tests.test_house import module
from tools import check_portable


@pytest.mark.parametrize(
    "text",
    ["os.fsync(1)", "from os import fdatasync", "import ctypes", "fcntl.ioctl(1, 2)", "socket.TCP_CORK",
     "open(f'/proc/{pid}/stat')", "Path('/sys', 'fs')", "usage().ru_maxrss", "sys.platform == 'linux'"],
)  # fmt: skip
def test_python(text):
    assert len(list(check_portable.python(module(text, "riverbus.runtime.node")))) == 1
    assert not list(check_portable.python(module(text, "riverbus.system.linux")))


@pytest.mark.parametrize("text", ["libc::eventfd(0, 0)", "use libc::{fallocate};", 'read("/proc/stat")'])
def test_rust(text):
    assert len(list(check_portable.rust(Path("native/src/log.rs"), text))) == 1
    assert not list(check_portable.rust(check_portable.RUST_HOME, text))


def test_a_block_may_declare_only_the_names_of_lua():
    def problems(declarations):
        return list(check_portable.rust(Path("native/src/lua.rs"), f'extern "C" {{\n{declarations}}}'))

    assert not problems("fn lua_gettop(lua: Lua);\n")
    assert problems("fn lua_gettop(lua: Lua);\nfn fallocate();\n")
