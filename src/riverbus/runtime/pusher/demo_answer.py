"""The backend of the built-in app's demo of streams (static/answer.html). It writes a canned answer, word by word.

The browser is its job queue: it asks again when the words stop. A job runs only once the bus has abandoned the attempt
before it. It restarts the answer of a backend that the browser has killed, and continues that of a node that has died.

The browser's request to kill may reach any node. So it leaves a key, and the writer that sees it stops silently.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import msgspec

from riverbus import limits
from riverbus.commands import (
    StreamDelete,
    StreamProducer,
    StreamTake,
    StreamVerdict,
    StreamWrite,
    StreamWritten,
    WriterTerms,
    stream_entry,
    write_of_writer,
    written_of,
)
from riverbus.core.ports.queries import ReadStream
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.publishing import BadRequest
from riverbus.core.streams.writing import Change
from riverbus.messages import BusError, ErrorReply
from riverbus.messages.http_streams import JSON, NOW
from riverbus.messages.refusals import Cause
from riverbus.runtime.http_server import HttpServer
from riverbus.runtime.pusher.dispatch import Exchange
from riverbus.runtime.pusher.responses import Response, json
from riverbus.runtime.turn import Core, Turn

TEXT = (
    "Nothing happens to it. Each word is appended to a stream, and a majority of the nodes has it on disk before "
    "you see it. Your browser reads that stream with a plain EventSource.\n\n"
    "Reload now, and it reads the stream from its beginning, and then goes on live. A second tab does the same, "
    "and so would another device. The writer notices none of this.\n\n"
    "Or kill the backend. Its lease lapses, the bus notifies every reader, and the job runs again from the start. "
    "Kill its whole node, and a backend at another one goes on from the last word. The words are numbered, so the "
    "line at the top would show one that is missing or comes twice.\n\n"
    "Your own backend opens a writer, in Python or JavaScript, and appends each token of its model. It gives "
    "the browser a signed token, and has no connection to hold open. This stream is closed now, and expires in "
    "an hour."
)
WORDS = re.findall(r"\S+\s*", TEXT)
_LAST = len(WORDS) - 1
_WORD_S = 0.15  # time enough to copy a command and kill a node
_TTL_S = 3600
_LEASE_MS = 2000  # each word renews it
_ID = re.compile("[0-9a-f]{8}")
_KILLED = b"demo:killed:"  # the key of the answer follows
_Job = Callable[[HttpServer], Awaitable[None]]


class Answers:
    def __init__(self, core: Core, turn: Turn, about: Callable[[], dict[str, object]]) -> None:
        """Makes the demo's backend. `about` names this node and its process."""
        self._core = core
        self._turn = turn
        self._about = about
        self._writing: set[bytes] = set()  # keys

    async def begin(self, exchange: Exchange) -> Response:
        """Runs the job of an answer, unless that has a writer or is finished. Raises BadRequest and BusError."""
        key = _key_of(exchange)
        if key in self._writing:
            return json({})
        if len(self._writing) >= limits.DEMO_ANSWERS_MAX:
            raise BadRequest(Cause.DEMO_BUSY(most=limits.DEMO_ANSWERS_MAX))
        job = await self._take(key)
        if job is not None:
            self._writing.add(key)
            exchange.port.http.spawn(self._run(job, exchange.port.http, key))
        return json({})

    async def kill(self, exchange: Exchange) -> Response:
        """Kills the backend of an answer, at whichever node it runs. Raises BadRequest and BusError."""
        await self._submit(StreamWrite(_KILLED + _key_of(exchange), "create", content_type=JSON, ttl_s=_TTL_S))
        return json({})

    async def _run(self, job: _Job, http: HttpServer, key: bytes) -> None:
        with suppress(BadRequest, BusError):  # the browser asks again
            await job(http)
        self._writing.discard(key)

    async def _take(self, key: bytes) -> _Job | None:
        """Begins an attempt if the stream is new or abandoned, and returns its job."""
        id_ = secrets.token_hex(8).encode()
        terms = WriterTerms(id_, _LEASE_MS, 1000 * _TTL_S, name=f"demo at node {self._about()['node']}".encode())
        taken = await self._submit(StreamTake(key, id_, terms))
        if taken.verdict is StreamVerdict.ABANDONED:
            was_killed = await self._revive(key)
            taken = await self._submit(StreamTake(key, id_, terms, "restart" if was_killed else "continue"))
        return partial(self._write, key, id_, taken) if taken.verdict is StreamVerdict.DONE else None

    async def _write(self, key: bytes, id_: bytes, taken: StreamWritten, http: HttpServer) -> None:
        for request, number in enumerate(range(taken.seq, len(WORDS)), 1):
            if await self._is_dead(http, key):
                return
            producer = StreamProducer(id_, taken.epoch, request)
            entries = (self._entry(number, taken.epoch),)
            written = await self._submit(write_of_writer(key, producer, entries, "complete" if number == _LAST else ""))
            if written.verdict is not StreamVerdict.DONE:
                return
            await asyncio.sleep(_WORD_S)

    def _entry(self, number: int, attempt: int) -> bytes:
        about = self._about()
        writer = {"attempt": attempt, "node": about["node"], "process": about["process"]}
        return stream_entry(msgspec.json.encode({"number": number, "text": WORDS[number], **writer}))

    async def _is_dead(self, http: HttpServer, key: bytes) -> bool:
        killed = await self._turn.call(self._core.streams.source.read, ReadStream(_KILLED + key, NOW), False)
        return killed.facts is not None or http.service.is_draining

    async def _revive(self, key: bytes) -> bool:
        """Lets the next backend live, and returns True if the last one was killed."""
        deleted = await self._submit(StreamDelete(_KILLED + key))
        return deleted.verdict is StreamVerdict.DONE

    async def _submit(self, command: Change) -> StreamWritten:
        """Submits a write to a stream, and returns its result. Raises BadRequest and BusError."""
        shard = self._core.shard_of(command.key)
        reply = await self._turn.call(submit_one, self._core, shard, command)
        if isinstance(reply, ErrorReply):
            raise BadRequest(Cause.STORAGE_FULL(problem=reply.text))
        return written_of(reply)


def _key_of(exchange: Exchange) -> bytes:
    if _ID.fullmatch(id_ := exchange.target.params["id"]) is None:
        raise BadRequest(Cause.PARAMETER_INVALID(name="an answer's id", rule="8 hex digits", got=id_))
    return exchange.app.stream_prefix + f"answers/{id_}".encode()
