"""Parses the declarations in Lua code: a script's flags, a library's name, and the functions that a library registers.

The flags and the name are on the first line of the code, as in `#!lua name=jobs`.
"""

from __future__ import annotations

import re

import msgspec

from riverbus import limits
from riverbus.commands import DeclaredFunction
from riverbus.messages import ErrorReply

NO_WRITES, ALLOW_OOM, ALLOW_STALE, NO_CLUSTER = b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster"
_FLAGS = (NO_WRITES, ALLOW_OOM, ALLOW_STALE, NO_CLUSTER, b"allow-cross-slot-keys")  # in the order of FUNCTION LIST
_NAME = re.compile(rb"\w+")
_QUOTED = re.compile(rb"""(["'])(.*)\1""")
_BAD_NAME = (  # Redis says this of a function's name too
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"
)
_decode_functions = msgspec.msgpack.Decoder(list[DeclaredFunction]).decode


def flags_of(script: bytes) -> frozenset[bytes] | ErrorReply:
    """Returns the flags that the script declares, or the error that refuses it."""
    if not script.startswith(b"#!"):
        return frozenset()
    line, end, _ = script.partition(b"\n")
    if not end:
        return ErrorReply("ERR Invalid script shebang")
    engine, *options = line.split()
    if engine != b"#!lua":
        return _refusal("Unexpected engine in script shebang", engine)
    flags: set[bytes] = set()
    for option in options:
        name, is_set, value = option.partition(b"=")
        if name != b"flags" or not is_set:
            return _refusal("Unknown lua shebang option", option)
        for flag in value.split(b",") if value else []:
            if flag not in _FLAGS:
                return _refusal("Unexpected flag in script shebang", flag)
            flags.add(flag)
    return frozenset(flags)


def library_name(code: bytes) -> bytes | ErrorReply:
    """Returns the name in a first line such as `#!lua name=jobs`, or the error that refuses the library."""
    if not code.startswith(b"#!"):
        return ErrorReply("ERR Missing library metadata")
    end = code.find(b"\n")
    if end < 0:
        return ErrorReply("ERR Invalid library metadata")
    if end > limits.LIBRARY_LINE_BYTES_MAX:
        return ErrorReply(f"ERR the first line of a library can have {limits.LIBRARY_LINE_BYTES_MAX} bytes")
    engine, *options = code[:end].split()
    name = None
    for option in options:
        field, is_set, value = option.partition(b"=")
        if field.lower() != b"name" or not is_set:
            return _refusal("Invalid metadata value given", option)
        if name is not None:
            return ErrorReply("ERR Invalid metadata value, name argument was given multiple times")
        quoted = _QUOTED.fullmatch(value)
        name = quoted[2] if quoted else value
    if name is None:
        return ErrorReply("ERR Library name was not given")
    if not _NAME.fullmatch(name):
        return ErrorReply(_BAD_NAME)
    if engine.lower() != b"#!lua":
        return ErrorReply(f"ERR Engine '{_text(engine[2:])}' not found")
    return name


def registered_functions(encoded: bytes) -> tuple[DeclaredFunction, ...] | ErrorReply:
    """Decodes and checks the functions that a Lua machine reports for a library."""
    if len(encoded) > limits.DECLARATIONS_BYTES_MAX:
        most = f"{limits.DECLARATIONS_BYTES_MAX >> 10} KiB"
        return ErrorReply(f"ERR the names, descriptions and flags of a library's functions can have {most} together")
    functions: dict[bytes, DeclaredFunction] = {}
    for name, description, given in _decode_functions(encoded):
        flags = set(map(bytes.lower, given))
        if not flags.issubset(_FLAGS):
            return _not_registered("ERR unknown flag given")
        if not _NAME.fullmatch(name):
            return _not_registered(_BAD_NAME)
        if name.lower() in functions:
            return _not_registered("ERR Function already exists in the library")
        functions[name.lower()] = DeclaredFunction(name, description, tuple(sorted(flags, key=_FLAGS.index)))
    return tuple(functions.values()) or ErrorReply("ERR No functions registered")


def _not_registered(error: str) -> ErrorReply:
    return ErrorReply(f"ERR Error registering functions: {error}")


def _refusal(text: str, word: bytes) -> ErrorReply:
    return ErrorReply(f"ERR {text}: {_text(word)}")


def _text(word: bytes) -> str:
    return word.decode(errors="surrogateescape")
