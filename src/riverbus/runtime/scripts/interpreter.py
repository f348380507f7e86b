"""Runs a node's scripts in another process (sandbox.py), which begins with the first script.

Scripts run one at a time. One that takes too much time or memory ends the process, so it cannot hold up the node.
"""

from __future__ import annotations

import asyncio
import os
import select
import sys
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from importlib.util import find_spec
from itertools import count
from signal import SIGPROF
from struct import Struct
from time import monotonic
from typing import cast

from msgspec import msgpack

from riverbus.core.ports.interfaces import Caller, Script
from riverbus.limits import (
    SCRIPT_CALL_CPU_S,
    SCRIPT_CPU_S,
    SCRIPT_MEMORY_BYTES,
    SCRIPT_SILENT_S,
    SCRIPT_WORK_MAX,
)
from riverbus.messages import Encoded, ErrorReply, Reply
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.table import command_in_script, command_to_check

_SIZE = Struct(">I")  # as in sandbox.py
_PROGRAM = "riverbus.runtime.scripts.sandbox"
_KILLED = ErrorReply("ERR Script killed by user with SCRIPT KILL. Nothing of it was carried out")
_TOO_LONG = ErrorReply(
    f"ERR the script was ended: it took more than {SCRIPT_CPU_S * 1000:.0f} ms. Nothing of it was carried out"
)
_SILENT = ErrorReply("ERR the script was ended: its interpreter did not go on. Nothing of it was carried out")
_FAILED = ErrorReply("ERR the script was ended: it took too much memory. Nothing of it was carried out")
_SLICE_S = 0.002  # the commands of scripts get so much of one turn
_WAIT_MS, _WAIT_FOR_MAX = 1, 4  # so few scripts usually answer in less time than another turn would take

_Request = tuple[int, list[bytes]]  # a script's number, and a request as sandbox.lua describes it
_decode = msgpack.Decoder(list[_Request]).decode


def is_available() -> bool:
    return find_spec("lupa") is not None


class ScriptProcess(asyncio.SubprocessProtocol):
    """Implements `Interpreter`. `take` gives the engine an input, within a turn."""

    def __init__(self, loop: asyncio.AbstractEventLoop, take: Callable[..., None]) -> None:
        self._loop = loop
        self._take = take
        self._encoders = {b"c": Resp2Encoder().encode, b"C": Resp3Encoder().encode}
        self._process: asyncio.SubprocessTransport | None = None
        self._starting: asyncio.Task[None] | None = None
        self._ended: asyncio.Future[None] | None = None
        self._pipe = -1  # its output, which asyncio could not read within a turn
        self._poll = select.poll()
        self._cleanup = ExitStack()
        self._numbers = count()
        self._queued: deque[tuple[Script, Caller]] = deque()
        self._running: dict[int, tuple[Script, Caller]] = {}
        self._received = bytearray()
        self._requests: deque[_Request] = deque()
        self._outgoing: list[tuple[int, object, float]] = []
        self._is_exchange_due = False
        self._unanswered = 0  # messages that were sent: each leads to one request
        self._heard_at = 0.0
        self._watchdog: asyncio.TimerHandle | None = None
        self._reason: ErrorReply | None = None  # why it was killed

    # --- Interpreter --------------------------------------------------------------------------------------------------

    def run(self, script: Script, caller: Caller) -> None:
        self._queued.append((script, caller))
        self._want_exchange()

    def stop(self) -> bool:
        if self._running:
            self._kill(_KILLED)
        return bool(self._running)

    # --- the process --------------------------------------------------------------------------------------------------

    async def _start(self) -> None:
        program = [sys.executable, "-P", "-m", _PROGRAM, str(SCRIPT_MEMORY_BYTES)]
        self._ended = self._loop.create_future()
        try:
            await self._loop.subprocess_exec(
                lambda: self, *program, stdout=self._open_pipe(), stderr=asyncio.subprocess.DEVNULL
            )
        except OSError as error:  # no memory, or too many processes
            self._cleanup.close()
            self._ended.set_result(None)
            refusal = ErrorReply(f"ERR the interpreter of scripts can't start: {error.strerror}")
            while self._queued:
                self._take(self._queued.popleft()[1].stopped, refusal)
        finally:
            self._starting = None
            self._want_exchange()

    def _open_pipe(self) -> int:
        self._pipe, output = os.pipe()
        self._poll.register(self._pipe, select.POLLIN)
        self._loop.add_reader(self._pipe, self._exchange)
        self._cleanup.callback(os.close, output)
        for undo in (os.close, self._poll.unregister, self._loop.remove_reader):
            self._cleanup.callback(undo, self._pipe)
        return output

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._process = cast(asyncio.SubprocessTransport, transport)  # uvloop's is of a class of its own

    def _kill(self, reason: ErrorReply) -> None:
        if self._process is not None:
            self._reason = reason
            with suppress(ProcessLookupError):
                self._process.kill()

    def _watch(self) -> None:
        """Kills a process that owes an answer for too long."""
        left_s = self._heard_at + SCRIPT_SILENT_S - monotonic()
        self._watchdog = self._loop.call_later(left_s, self._watch) if self._unanswered and left_s > 0 else None
        if self._unanswered and left_s <= 0:
            self._kill(_SILENT)

    def process_exited(self) -> None:
        assert self._process is not None
        assert self._ended is not None
        error = self._reason or (_TOO_LONG if self._process.get_returncode() == -SIGPROF else _FAILED)
        self._process.close()
        self._cleanup.close()
        self._ended.set_result(None)
        running, self._running = self._running, {}
        self._process, self._reason, self._unanswered = None, None, 0
        for buffer in (self._received, self._requests, self._outgoing):
            buffer.clear()
        for _, caller in running.values():
            self._take(caller.stopped, error)
        self._want_exchange()

    async def close(self) -> None:
        self._queued.clear()
        self._running.clear()
        if self._starting is not None:
            await self._starting
        self._kill(_KILLED)
        if self._ended is not None:
            await self._ended
        if self._watchdog is not None:
            self._watchdog.cancel()

    # --- the exchange -------------------------------------------------------------------------------------------------

    def _receive(self) -> None:
        received = self._received
        received += os.read(self._pipe, 1 << 16)
        self._heard_at = monotonic()
        while len(received) >= _SIZE.size and len(received) >= (end := _SIZE.size + _SIZE.unpack_from(received)[0]):
            requests = _decode(received[_SIZE.size : end])
            del received[:end]
            self._unanswered -= len(requests)
            self._requests += requests

    def _want_exchange(self) -> None:
        if not self._is_exchange_due:
            self._is_exchange_due = True
            self._loop.call_soon(self._exchange)

    def _exchange(self) -> None:
        self._is_exchange_due, wait_ms, end = True, 0, monotonic() + _WAIT_MS / 1000
        while self._process is not None and self._starting is None:
            if self._poll.poll(wait_ms):
                self._receive()
            if self._reason is not None:
                break
            if self._requests:
                self._take(self._serve)
            self._admit()
            self._send(cast(asyncio.WriteTransport, self._process.get_pipe_transport(0)))
            if not 0 < self._unanswered <= _WAIT_FOR_MAX or monotonic() > end:
                break
            wait_ms = _WAIT_MS
        self._is_exchange_due = False
        if self._queued and self._process is None and self._starting is None:
            self._starting = self._loop.create_task(self._start(), name="script interpreter")

    def _admit(self) -> None:
        if self._queued and not self._running:
            script, number = self._queued[0][0], next(self._numbers)
            self._running[number] = self._queued.popleft()
            inputs = () if script.call is None else (script.call.keys, script.call.arguments)
            self._outgoing.append((number, (script.text, script.digest, script.protocol, True, inputs), SCRIPT_CPU_S))

    def _send(self, pipe: asyncio.WriteTransport) -> None:
        if not self._outgoing or pipe.is_closing():
            return
        if not self._unanswered:
            self._heard_at = monotonic()
        self._unanswered += len(self._outgoing)
        frame, self._outgoing = msgpack.encode(self._outgoing), []
        pipe.write(_SIZE.pack(len(frame)) + frame)
        if self._watchdog is None:
            self._watch()

    def _serve(self) -> None:
        end = monotonic() + _SLICE_S
        while self._requests:
            number, words = self._requests.popleft()
            kind = words.pop(0)
            script, caller = self._running[number]
            if (encode := self._encoders.get(kind)) is not None:
                caller.call(command_in_script(words, script.is_read_only), partial(self._answer, number, encode))
            elif kind == b"a":
                asked = command_to_check(words)
                reply = asked if isinstance(asked, ErrorReply) else int(caller.is_allowed(asked))
                self._answer(number, self._encoders[b"c"], reply)
            else:
                del self._running[number]
                if words[0].startswith(b"-"):
                    caller.ended(ErrorReply(words[0][1:-2].decode("utf-8", "surrogateescape")))
                else:
                    caller.ended(Encoded(words[0]))
            if monotonic() > end:
                self._loop.call_soon(self._want_exchange)
                return

    def _answer(self, number: int, encode: Callable[[Reply], bytes], reply: Reply) -> None:
        if number in self._running:
            script = self._running[number][0]
            script.calls += 1
            is_granted = script.calls <= SCRIPT_WORK_MAX
            granted_s = SCRIPT_CALL_CPU_S if is_granted else -SCRIPT_CALL_CPU_S  # so that endless commands end soon
            self._outgoing.append((number, reply if type(reply) is int else encode(reply), granted_s))
            if not self._is_exchange_due:
                self._want_exchange()
