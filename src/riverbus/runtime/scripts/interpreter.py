"""Runs a node's scripts in another process (sandbox.py), which begins with the first script.

So nothing that a script does can stop the node, or hold it up: a script that takes too long ends its process.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from importlib.util import find_spec
from signal import SIGPROF
from struct import Struct
from typing import NamedTuple, cast

import hiredis

from riverbus.commands import Command, Eval, ScriptLoad
from riverbus.core.ports import Caller
from riverbus.limits import SCRIPT_CPU_S, SCRIPT_MEMORY_BYTES, SCRIPT_SILENT_S
from riverbus.messages import Encoded, ErrorReply, Reply
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.table import noun_in_script, noun_to_check

_SIZE = Struct(">I")  # as in sandbox.py
_PROGRAM = "riverbus.runtime.scripts.sandbox"
_KILLED = ErrorReply("ERR Script killed by user with SCRIPT KILL. Nothing of it was carried out")
_TOO_LONG = ErrorReply(
    f"ERR the script was ended: it took more than {SCRIPT_CPU_S * 1000:.0f} ms. Nothing of it was carried out"
)
_SILENT = ErrorReply("ERR the script was ended: its interpreter did not go on. Nothing of it was carried out")
_FAILED = ErrorReply("ERR the script was ended: it took too much memory. Nothing of it was carried out")


class _Job(NamedTuple):
    request: bytes
    is_read_only: bool
    caller: Caller


def is_available() -> bool:
    return find_spec("lupa") is not None


class ScriptProcess(asyncio.SubprocessProtocol):
    """Implements `Interpreter` of core/ports.py. `take` gives the engine an input, within a turn."""

    def __init__(self, loop: asyncio.AbstractEventLoop, take: Callable[..., None]) -> None:
        self._loop = loop
        self._take = take
        self._encoders = {b"c": Resp2Encoder(), b"C": Resp3Encoder()}
        self._encode = self._encoders[b"c"].encode
        self._process: asyncio.SubprocessTransport | None = None
        self._starting: asyncio.Task[None] | None = None
        self._ended: asyncio.Future[None] | None = None
        self._received = bytearray()
        self._job: _Job | None = None
        self._is_ready = False  # it waits for a script
        self._patience: asyncio.TimerHandle | None = None  # while the process has the word
        self._reason: ErrorReply | None = None  # why it was killed

    # --- Interpreter --------------------------------------------------------------------------------------------------

    def run(self, command: Eval | ScriptLoad, digest: bytes, script: bytes, protocol: int, caller: Caller) -> None:
        assert self._job is None, "one script at a time"
        is_eval = isinstance(command, Eval)
        fields = [b"run" if is_eval else b"load", digest, script, b"%d" % protocol, b"0"]
        if isinstance(command, Eval):
            fields[-1:] = [b"%d" % len(command.keys), *command.keys, *command.arguments]
        self._job = _Job(self._encode(fields), isinstance(command, Eval) and command.is_read_only, caller)
        if self._is_ready:
            self._begin(self._job)
        elif self._process is None and self._starting is None:
            self._starting = self._loop.create_task(self._start(), name="script interpreter")

    def stop(self) -> None:
        if self._job is not None:
            self._kill(_KILLED)

    def _kill(self, reason: ErrorReply) -> None:
        if self._process is not None:
            self._reason = reason
            self._process.kill()

    # --- the process --------------------------------------------------------------------------------------------------

    async def _start(self) -> None:
        program = [sys.executable, "-P", "-m", _PROGRAM, str(SCRIPT_CPU_S), str(SCRIPT_MEMORY_BYTES)]
        self._ended = self._loop.create_future()
        try:
            await self._loop.subprocess_exec(lambda: self, *program, stderr=asyncio.subprocess.DEVNULL)
        except OSError as error:  # no memory, or too many processes
            self._ended.set_result(None)
            self._stop_job(ErrorReply(f"ERR the interpreter of scripts can't start: {error.strerror}"))
        finally:
            self._starting = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._process = cast(asyncio.SubprocessTransport, transport)  # uvloop's is of a class of its own
        self._wait_for_word()

    def _wait_for_word(self) -> None:
        self._hear()
        self._patience = self._loop.call_later(SCRIPT_SILENT_S, self._kill, _SILENT)

    def _hear(self) -> None:
        if self._patience is not None:
            self._patience.cancel()
            self._patience = None

    def pipe_data_received(self, fd: int, data: bytes | str) -> None:
        assert isinstance(data, bytes)
        received = self._received
        received += data
        while len(received) >= _SIZE.size:
            end = _SIZE.size + _SIZE.unpack_from(received)[0]
            if len(received) < end:
                return
            text = bytes(received[_SIZE.size : end])
            del received[:end]
            self._hear()
            self._on_text(text[:1], text[1:])

    def process_exited(self) -> None:
        assert self._process is not None
        assert self._ended is not None
        code = self._process.get_returncode()
        self._process.close()
        self._process = None
        self._is_ready = False
        self._received.clear()
        self._hear()
        self._ended.set_result(None)
        reason, self._reason = self._reason, None
        self._stop_job(reason or (_TOO_LONG if code == -SIGPROF else _FAILED))

    def _send(self, text: bytes) -> None:
        if self._process is not None and (pipe := self._process.get_pipe_transport(0)) is not None:
            cast(asyncio.WriteTransport, pipe).write(_SIZE.pack(len(text)) + text)
            self._wait_for_word()

    async def close(self) -> None:
        self._job = None
        if self._starting is not None:
            await self._starting
        if self._process is not None:
            self._process.kill()
        if self._ended is not None:
            await self._ended

    # --- scripts ------------------------------------------------------------------------------------------------------

    def _begin(self, job: _Job) -> None:
        self._is_ready = False
        self._send(job.request)

    def _on_text(self, kind: bytes, text: bytes) -> None:
        job = self._job
        if kind != b"d":
            if job is not None:
                self._take(self._call, job, kind, text)
            return
        self._is_ready = True
        if not text:  # it has just started
            if job is not None:
                self._begin(job)
        elif text.startswith(b"-"):
            self._end_job(ErrorReply(text[1:-2].decode("utf-8", "surrogateescape")))
        else:
            self._end_job(Encoded(text))

    def _call(self, job: _Job, kind: bytes, text: bytes) -> None:
        reader = hiredis.Reader()
        reader.feed(text)
        if kind == b"a":
            asked = noun_to_check(reader.gets())
            self._send(self._encode(asked if isinstance(asked, ErrorReply) else int(job.caller.is_allowed(asked))))
            return
        encoder = self._encoders[kind]
        command: Command = noun_in_script(reader.gets(), job.is_read_only)

        def answer(reply: Reply) -> None:
            if self._job is job:
                self._send(encoder.encode(reply))

        job.caller.call(command, answer)

    def _stop_job(self, error: ErrorReply) -> None:
        job, self._job = self._job, None
        if job is not None:
            self._take(job.caller.stopped, error)

    def _end_job(self, reply: Reply) -> None:
        job, self._job = self._job, None
        if job is not None:
            self._take(job.caller.ended, reply)
