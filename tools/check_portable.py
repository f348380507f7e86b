"""Keeps the calls that differ between Linux and macOS in src/riverbus/system and native/src/system.rs.

`mypy --platform darwin` finds the names that Python lacks on macOS. This finds paths, raw calls, and names that exist
on both systems with different meanings, too.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tools.modules import Module

RUST_HOME = Path("native/src/system.rs")
_NAME = re.compile(
    r"ctypes\b.*|sys\.platform|platform\.system|fcntl\.(?!flock$|LOCK_).*|resource\.(prlimit|RLIMIT_(AS|DATA|RSS))"
    r"|os\.(f(data)?sync|posix_f\w+|eventfd\w*|memfd_create|pidfd_open|pipe2|sched_\w+|O_(DIRECT|D?SYNC|PATH|TMPFILE))"
    r"|socket\.(TCP_(?!NODELAY)\w+|SOCK_(NONBLOCK|CLOEXEC)|MSG_(NOSIGNAL|MORE)|SO_PEERCRED)"
    r"|select\.(epoll|kqueue)|time\.CLOCK_\w+|.*\.ru_maxrss"
)
_PATH = re.compile(r"/(proc|sys|dev/shm|dev/fd)(/|$)")
_RUST = re.compile(
    r"\blibc\b(?!::(E[A-Z]+|O_NOFOLLOW|malloc|realloc|free)\b)(::\w+)?|\bos::linux\b|\btarget_(os|vendor)\b"
    r'|extern "C"(?! fn)|"/(proc|sys)\b'
)
# The crate compiles Lua itself, so a block that declares only Lua's names is the same everywhere.
_LUA_BLOCK = re.compile(r'extern "C"(?= \{(\s*(pub )?(\$\()?(fn|static mut) (lua|\$function)[^;]*;)+(\)\*)?\s*\})')


def check(root: Path, package: list[Module]) -> Iterator[str]:
    for module in package:
        yield from python(module)
    for path in sorted((root / RUST_HOME.parent).rglob("*.rs")):
        yield from rust(path.relative_to(root), path.read_text())


def python(module: Module) -> Iterator[str]:
    if module.path.is_relative_to("src/riverbus/system"):
        return
    found = [(line, name) for line, name in module.imported if _NAME.fullmatch(name)]
    for node in module.nodes:
        match node:
            case ast.Attribute(owner, attribute) if _NAME.fullmatch(name := f"{getattr(owner, 'id', '')}.{attribute}"):
                found.append((node.lineno, name))
            case ast.Constant(str(text)) if _PATH.match(text):
                found.append((node.lineno, text))
    for line, name in found:
        yield f"{module.path}:{line}: {name} is not portable: it belongs in riverbus.system"


def rust(path: Path, text: str) -> Iterator[str]:
    for number, line in enumerate(_LUA_BLOCK.sub("", text).splitlines(), start=1):
        if path != RUST_HOME and (match := _RUST.search(line.partition("//")[0])):
            yield f"{path}:{number}: {match[0]} is not portable: it belongs in {RUST_HOME}"
