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
from itertools import starmap
from math import copysign, inf, isfinite
from pathlib import Path
from struct import Struct, pack, unpack
from time import process_time
from typing import Any, NoReturn, cast

from lupa.lua51 import LuaRuntime
from msgspec import msgpack

SIZE = Struct(">I")  # before each frame, which is a msgpack array of messages
FLUSH_S = 0.0005  # requests go out after so long, and the node serves them while further scripts run
TIMER_SLACK_S = 0.01  # the timer may be so late, and then need not be set for each step
ENDS = {b"d", b"x"}  # the last request of a script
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

# Makes a Lua function of a Python one. lupa raises a Python exception as an object, whose attributes lead anywhere.
GUARD = b"""
local helper = ...
return function(...)
  local is_ok, result = pcall(helper, ...)
  if type(result) == "userdata" then error("bad argument to a library function", 0) end
  if not is_ok then error(result, 0) end
  return result
end"""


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


def sha1hex(text: bytes) -> bytes:
    return sha1(text, usedforsecurity=False).hexdigest().encode()


def send(requests: list[Any]) -> None:
    frame = msgpack.encode(requests)
    sys.stdout.buffer.write(SIZE.pack(len(frame)) + frame)
    sys.stdout.buffer.flush()


def receive() -> Any:
    size = sys.stdin.buffer.read(SIZE.size)
    if len(size) < SIZE.size:
        sys.exit()  # the node has gone
    return msgpack.decode(sys.stdin.buffer.read(*SIZE.unpack(size)))


def refuse_attribute(_object: object, _name: object, _is_setting: bool) -> NoReturn:
    raise AttributeError("Lua has no access to Python's objects")


def new_lua(memory_bytes: int) -> Any:
    """A Lua in which a Python object would be of no use, should one ever reach a script."""
    lua = LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        attribute_filter=refuse_attribute,
        max_memory=memory_bytes,
    )
    lua.execute(b"python, package.loaded.python = nil, nil")
    return lua


class Sandbox:
    """A message from the node has a script's number, the script or the reply to its request, and more CPU time."""

    def __init__(self, memory_bytes: int) -> None:
        lua, here = new_lua(memory_bytes), Path(__file__)
        guarded = lua.compile(GUARD)
        libraries = lua.compile(here.with_name("libraries.lua").read_bytes())(
            *map(guarded, (to_bytes, of_bytes, bitwise))
        )
        new_cjson = lua.compile(here.with_name("cjson.lua").read_bytes())()
        program = lua.compile(here.with_suffix(".lua").read_bytes())
        self._start, self._continue = program(*map(guarded, (self._exchange, sha1hex, rand48)), new_cjson, *libraries)
        self._table = lua.table
        self._left_s: dict[int, float] = {}  # processor time, by suspended script
        self._number = 0  # of the script that started last
        self._deadline = inf

    def serve(self, messages: list[Any]) -> None:
        requests: list[Any] = []
        flushed = now = process_time()
        alarm = inf
        for number, message, granted_s in messages:
            if now - flushed > FLUSH_S:
                send(requests)
                requests, flushed = [], now
            self._deadline = now + self._left_s.pop(number, 0.0) + granted_s
            if not 0 <= alarm - self._deadline <= TIMER_SLACK_S:
                alarm = self._set_timer(now)
            if type(message) is list:
                self._number, inputs = number, message.pop()
                request = self._start(number, *message, *starmap(self._table, inputs))
            else:
                request = self._continue(number, message)
            now = self._checked_time()
            if request[0] not in ENDS:
                self._left_s[number] = self._deadline - now
            requests.append((number, request))
        signal.setitimer(signal.ITIMER_PROF, 0)
        send(requests)

    def _set_timer(self, now: float) -> float:
        alarm = self._deadline + TIMER_SLACK_S / 2
        signal.setitimer(signal.ITIMER_PROF, alarm - now)
        return alarm

    def _checked_time(self) -> float:
        """The timer is coarse: a script that computes only briefly between its commands may escape it."""
        if (now := process_time()) >= self._deadline:
            signal.raise_signal(signal.SIGPROF)
        return now

    def _exchange(self, *request: bytes) -> object:
        """The request of a script that runs exclusively."""
        send([(self._number, request)])
        [(_, reply, granted_s)] = receive()
        self._deadline += granted_s
        self._set_timer(self._checked_time())
        return reply


def main(memory_bytes: int) -> None:
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the node
    sandbox = Sandbox(memory_bytes)
    while True:
        sandbox.serve(receive())


if __name__ == "__main__":
    main(int(sys.argv[1]))
