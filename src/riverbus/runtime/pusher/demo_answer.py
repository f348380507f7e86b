"""The backend of the built-in app's demo of streams (static/answer.html). It writes a canned answer, word by word.

A writer dies with its node, and the browser then asks another node. All writers of an answer are the same producer, and
a word's position is its sequence number. So a new writer learns from its first duplicate where to go on, and an old one
that is still alive learns from its next that it was replaced.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress

import msgspec

from riverbus import limits
from riverbus.commands import StreamProducer, StreamVerdict, StreamWrite, StreamWritten, stream_entry, written_of
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.publishing import BadRequest
from riverbus.messages import BusError, ErrorReply
from riverbus.messages.http_streams import JSON
from riverbus.runtime.http_server import HttpServer
from riverbus.runtime.pusher.dispatch import Exchange
from riverbus.runtime.pusher.responses import Response, json
from riverbus.runtime.turn import Core, Turn

TEXT = (
    "Nothing happens to it. Each word is appended to a stream, and a majority of the nodes has it on disk before "
    "you see it. Your browser reads that stream with a plain EventSource.\n\n"
    "Reload now, and it reads the stream from its beginning, and then goes on live. A second tab does the same, "
    "and so would another device. The writer notices none of this.\n\n"
    "Or kill the node that writes these words. The others elect a leader, one of them takes over, and the browser "
    "asks for whatever follows the last offset that it has. The words are numbered, so the line at the top would "
    "show one that is missing or comes twice.\n\n"
    "Your own backend needs two commands: XADD for each token of its model, and BUS.CLOSE at the end. It gives "
    "the browser a signed token, and has no connection to hold open. This stream is closed now, and expires an "
    "hour after its last reader."
)
WORDS = re.findall(r"\S+\s*", TEXT)
_WORD_S = 0.15  # time enough to copy a command and kill a node
_TTL_S = 3600
_ID = re.compile("[0-9a-f]{8}")


class Answers:
    def __init__(self, core: Core, turn: Turn, about: Callable[[], dict[str, object]]) -> None:
        """`about` names this node and its process."""
        self._core = core
        self._turn = turn
        self._about = about
        self._writing: set[bytes] = set()  # keys

    async def begin(self, exchange: Exchange) -> Response:
        """Creates the stream unless it exists, and starts to write the rest of it. Raises BadRequest and BusError."""
        if _ID.fullmatch(id_ := exchange.target.params["id"]) is None:
            raise BadRequest(400, "an answer's id has 8 hex digits")
        key, http = exchange.app.stream_prefix + f"answers/{id_}".encode(), exchange.port.http
        created = await self._submit(StreamWrite(key, "create", content_type=JSON, ttl_s=_TTL_S))
        if key not in self._writing and not created.is_closed:
            if len(self._writing) >= limits.DEMO_ANSWERS_MAX:
                raise BadRequest(429, f"this node writes {limits.DEMO_ANSWERS_MAX} answers already")
            self._writing.add(key)
            http.spawn(self._write(http, key))
        return json({})

    async def _write(self, http: HttpServer, key: bytes) -> None:
        number, has_written = 0, False
        with suppress(BadRequest, BusError):  # the browser asks again
            while number < len(WORDS) and not http.service.is_draining:
                about = self._about()
                word = {"number": number, "text": WORDS[number], "node": about["node"], "process": about["process"]}
                entry = stream_entry(msgspec.json.encode(word))
                is_last, producer = number == len(WORDS) - 1, StreamProducer(b"demo", 0, number)
                written = await self._submit(StreamWrite(key, "append", (entry,), JSON, is_last, producer=producer))
                if written.verdict is StreamVerdict.DONE:
                    has_written = True
                    await asyncio.sleep(_WORD_S)
                elif written.verdict is not StreamVerdict.DUPLICATE or has_written:
                    break
                number = written.seq + 1
        self._writing.remove(key)

    async def _submit(self, command: StreamWrite) -> StreamWritten:
        """Raises BadRequest and BusError."""
        shard = self._core.shard_of(command.key)
        reply = await self._turn.call(submit_one, self._core, shard, command)
        if isinstance(reply, ErrorReply):
            raise BadRequest(507, reply.text)
        return written_of(reply)
