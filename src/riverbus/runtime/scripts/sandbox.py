"""The process in which a node's scripts run: a Lua that can do nothing but ask its node, by standard input and output.

The kernel ends it when a script takes too long, whatever it is doing: then the node starts another one. It imports
nothing of Riverbus, so that it starts quickly. sandbox.lua says what a script sees, with cjson.lua and libraries.lua.
"""

from __future__ import annotations

import os
import resource
import signal
import sys
from collections.abc import Callable
from hashlib import sha1
from math import copysign, inf, isfinite
from pathlib import Path
from struct import Struct, pack, unpack
from time import process_time
from typing import cast

from lupa.lua51 import LuaRuntime

SIZE = Struct(">I")  # before each text
BITS = 32  # the size of a number in the library `bit`
BITWISE: dict[bytes, Callable[[int, int], int]] = {
    b"band": lambda left, right: left & right,
    b"bor": lambda left, right: left | right,
    b"bxor": lambda left, right: left ^ right,
    b"lshift": lambda value, count: value << count % BITS,
    b"rshift": lambda value, count: value >> count % BITS,
    b"arshift": lambda value, count: (value - (value >> BITS - 1 << BITS)) >> count % BITS,
    b"rol": lambda value, count: value << count % BITS | value >> -count % BITS,
    b"ror": lambda value, count: value >> count % BITS | value << -count % BITS,
}


# --- what libraries.lua asks; it says what the forms are --------------------------------------------------------------


def to_bytes(form: bytes, number: float) -> bytes:
    size = int(form[1:])
    if form[:1] != b"f":
        return (int(number) % (1 << 8 * size)).to_bytes(size, "little") if isfinite(number) else bytes(size)
    try:
        return pack("<f" if size == 4 else "<d", number)
    except OverflowError:
        return pack("<f", copysign(inf, number))


def of_bytes(form: bytes, text: bytes) -> float:
    if form[:1] != b"f":
        return float(int.from_bytes(text, "little", signed=form[:1] == b"i"))
    return cast(float, unpack("<f" if form == b"f4" else "<d", text)[0])


def bitwise(name: bytes, left: float, right: float) -> float:
    whole = [round(each) % (1 << BITS) if isfinite(each) else 0 for each in (left, right)]
    return of_bytes(b"i4", to_bytes(b"u4", BITWISE[name](*whole)))


# --- the process ------------------------------------------------------------------------------------------------------


def rand48(state: float | None) -> float:
    """The next state of POSIX's drand48, whose product is too large for Lua's numbers. After None, a random one."""
    return float(int.from_bytes(os.urandom(6)) if state is None else (int(state) * 0x5DEECE66D + 0xB) % (1 << 48))


def main(cpu_s: float, memory_bytes: int) -> None:
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the node
    received, sent = sys.stdin.buffer, sys.stdout.buffer
    end_s = inf  # the deadline of the present script, in processor time

    def exchange(text: bytes) -> bytes:
        nonlocal end_s
        is_done = text.startswith(b"d")
        if is_done:
            signal.setitimer(signal.ITIMER_PROF, 0)
        elif process_time() > end_s:  # a script that only ever computes shortly may escape the timer
            signal.raise_signal(signal.SIGPROF)
        sent.write(SIZE.pack(len(text)) + text)
        sent.flush()
        size = received.read(SIZE.size)
        if len(size) < SIZE.size:
            sys.exit()  # the node has gone
        answer = received.read(*SIZE.unpack(size))
        if is_done:
            end_s = process_time() + cpu_s
            signal.setitimer(signal.ITIMER_PROF, cpu_s)
        return answer

    def sha1hex(text: bytes) -> bytes:
        return sha1(text, usedforsecurity=False).hexdigest().encode()

    lua = LuaRuntime(encoding=None, register_eval=False, register_builtins=False, max_memory=memory_bytes)
    here = Path(__file__)
    libraries = lua.compile(here.with_name("libraries.lua").read_bytes())(to_bytes, of_bytes, bitwise)
    new_cjson = lua.compile(here.with_name("cjson.lua").read_bytes())()
    lua.compile(here.with_suffix(".lua").read_bytes())(exchange, sha1hex, rand48, new_cjson, *libraries)


if __name__ == "__main__":
    main(float(sys.argv[1]), int(sys.argv[2]))
