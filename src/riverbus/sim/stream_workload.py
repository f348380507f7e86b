"""Simulated clients of HTTP streams. stream_checker.py checks them.

Three streams are repeatedly created, written, closed and deleted. One of the streams is also trimmed, and one expires.
Three kinds of client write to them:

- Each stream has an idempotent producer, which retries an append until it receives an answer.
- A backend appends without a producer ID.
- A Redis client uses XADD, XTRIM, PEXPIRE, BUS.CLOSE, DEL and RENAME.

Each request goes to a random node or gateway, so readers must be able to resume on any process. At the end of the run
the backend closes all streams, and every reader must reach the end of its stream.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, islice
from math import inf
from random import Random
from typing import Any

import msgspec

from riverbus.commands import StreamDelete, StreamVerdict, StreamWritten
from riverbus.core.streams.reading import StreamRead
from riverbus.core.streams.writing import Change
from riverbus.messages import NotAccepted
from riverbus.messages.http_streams import JSON, NO_MARK, NOW, OLDEST, Start
from riverbus.sim.browsers import OTHER_APP as APP
from riverbus.sim.browsers import WebClients
from riverbus.sim.reconnecting import PATIENCE_S, Asking, ignore
from riverbus.sim.stream_checker import Cursor, Due, LoggedStream, Page, follow_log
from riverbus.sim.stream_requests import Exchange, Mode
from riverbus.sim.workload import parse_id
from riverbus.wire.streams.requests import read_append, read_create

_TRIMMED, _EXPIRING = 1, 2  # among the streams
_POLL_S = 0.5
MODES: tuple[Mode, ...] = ("page", "long-poll", "sse")
_READER_PATIENCE_S = (1.0, 6.0, 25.0, 70.0)  # then the page is reloaded. The last two outlast a response
_PEACE_PATIENCE_S = 10.0
_AS_JSON = {b"content-type": JSON}
_CLOSES = {b"stream-closed": b"true"}


class StreamClients:
    def __init__(self, web_clients: WebClients, seeds: Random) -> None:
        self.world = web_clients.world
        self.configure = web_clients.configure
        self.is_stopped = False
        self.streams: list[LoggedStream] = []
        self._readers: list[_Reader] = []
        self._seeds = seeds
        self._values = count(1)

    def begin(self) -> None:
        world, seeds = self.world, self._seeds
        if not world.swarm.stream_readers:
            return
        names = [f"{world.era}{{answer-{number}}}" for number in range(3)]
        self.streams = [LoggedStream(world, name, APP.stream_prefix + name.encode()) for name in names]
        world.observer.entry_watchers.append(partial(follow_log, {stream.key: stream for stream in self.streams}))
        for stream in self.streams:
            _Producer(self, f"producer of {stream.name}", seeds, stream)
        _Backend(self, "backend", seeds)
        _RedisWriter(self, seeds)
        for number in range(world.swarm.stream_readers):
            self._readers.append(_Reader(self, f"stream reader {number}", seeds, self.streams[number % 3]))

    def new_values(self, random: Random) -> list[int]:
        return list(islice(self._values, random.choice((1, 1, 1, 2, 5))))

    def unsettled(self) -> Iterator[str]:
        return (f"{each.name} has not got the end of {each.stream.name}" for each in self._readers if not each.is_done)


class HttpRequester:
    """Has one request under way at a time, each on a connection of its own."""

    def __init__(self, clients: StreamClients, name: str, seeds: Random) -> None:
        self.clients, self.world, self.name = clients, clients.world, name
        self.random = Random(seeds.getrandbits(64))
        self.exchange: Exchange | None = None
        self.asked_at = 0.0
        self.patience_s = self.random.choice(PATIENCE_S)
        self.world.clock.after(self.random.uniform(0.0, 0.5), self._act)
        self.world.clock.after(_POLL_S, self._keep_polling)

    @property
    def is_retired(self) -> bool:
        """True once this client will send nothing more."""
        return False

    def act(self) -> None:
        """Takes the client's next step, which may be to `connect` and send a request."""

    def pause_s(self) -> float:
        return self.random.uniform(0.0, 0.6)

    def _act(self) -> None:
        if self.is_retired:
            return
        if self.world.servers():
            self.act()
        if self.exchange is None:
            self.world.clock.after(_POLL_S, self._act)

    def connect(self, on_response: Callable[[Any], None]) -> Exchange:
        server = self.random.choice(self.world.servers())
        self.clients.configure(server)

        def on_own_response(response: object) -> None:
            self.world.trace.add((self.name, repr(response)))
            self.world.waits.on_reply(server, self.asked_at, response)
            on_response(response)

        def on_closed() -> None:
            if self.exchange is exchange:
                self._go_on()

        self.exchange = exchange = Exchange(self.world, self.random, server, on_own_response, on_closed)
        self.asked_at = self.world.clock.now
        return exchange

    def _go_on(self) -> None:
        self.exchange = None
        self.world.clock.after(self.pause_s(), self._act)

    def leave(self) -> None:
        if self.exchange is not None:
            self.exchange.vanish() if self.random.random() < 0.2 else self.exchange.hang_up()
            self._go_on()

    def _keep_polling(self) -> None:
        if self.is_retired:
            self.leave()
            return
        self.world.clock.after(_POLL_S, self._keep_polling)
        if self.exchange is not None:
            self.poll(self.exchange)

    def poll(self, exchange: Exchange) -> None:
        patience_s = min(self.patience_s, _PEACE_PATIENCE_S) if self.clients.is_stopped else self.patience_s
        if self.world.clock.now - self.asked_at > patience_s:
            self.leave()


class _Producer(HttpRequester):
    """Numbers its appends. After any refusal it begins a new epoch with other messages."""

    def __init__(self, clients: StreamClients, name: str, seeds: Random, stream: LoggedStream) -> None:
        super().__init__(clients, name, seeds)
        self._stream = stream
        self._epoch = self._seq = 0
        self._values: list[int] = []  # of the append that has no answer yet
        self._closes = False

    def act(self) -> None:
        if self.clients.is_stopped:
            return
        if not self._values:
            self._values, self._closes = self.clients.new_values(self.random), self.random.random() < 0.05
            self._stream.allow_retries(self._values)
        headers = {b"producer-id": b"p", b"producer-epoch": b"%d" % self._epoch, b"producer-seq": b"%d" % self._seq}
        headers |= _AS_JSON | (_CLOSES if self._closes else {})
        command = read_append(APP, self._stream.key, headers, msgspec.json.encode(self._values))
        self.connect(self._on_response).change(command)
        if self.random.random() < 0.15:  # the answer is lost
            self.world.clock.after(0.0, self.leave)

    def _on_response(self, written: StreamWritten | Exception) -> None:
        if isinstance(written, StreamWritten):
            values, self._values = self._values, []
            self._stream.on_written(values, written)
            if written.verdict in (StreamVerdict.DONE, StreamVerdict.DUPLICATE):
                self._seq += 1
            else:
                self._epoch, self._seq = self._epoch + 1, 0


class _Backend(HttpRequester):
    """A backend that changes random streams, and never repeats a request.

    It consults the log only to choose what is worth doing.
    """

    def pause_s(self) -> float:
        return self.random.uniform(0.0, 0.25)

    def act(self) -> None:
        random, streams = self.random, self.clients.streams
        if self.clients.is_stopped:
            for stream in [
                each for each in streams if each.incarnation is not None and each.incarnation.closed_at == inf
            ][:1]:
                self._send(read_append(APP, stream.key, _CLOSES, b""))
            return
        stream = random.choice(streams)
        incarnation, chance = stream.incarnation, random.random()
        if incarnation is None or chance < 0.03:
            self._create(stream)
        elif chance < (0.05 if incarnation.closed_at == inf else 0.3):
            self._send(StreamDelete(stream.key))
        elif chance > 0.97:
            self._send(read_append(APP, stream.key, _CLOSES, b""))
        else:
            values, headers = self.clients.new_values(random), _AS_JSON | (_CLOSES if chance > 0.94 else {})
            command = read_append(APP, stream.key, headers, msgspec.json.encode(values))
            self._send(command, partial(self._on_appended, stream, values))

    def _create(self, stream: LoggedStream) -> None:
        random, headers, body = self.random, dict(_AS_JSON), b""
        if stream is self.clients.streams[_EXPIRING]:
            headers[b"stream-ttl"] = random.choice((b"1", b"3"))
        if random.random() < 0.3:
            stream.allow_retries(values := self.clients.new_values(random))  # the server repeats a PUT
            body = msgspec.json.encode(values)
        self._send(read_create(APP, stream.key, headers, body))

    def _send(self, command: Change, on_response: Callable[[Any], None] = ignore) -> None:
        self.connect(on_response).change(command)

    def _on_appended(self, stream: LoggedStream, values: list[int], written: StreamWritten | Exception) -> None:
        if isinstance(written, StreamWritten):
            stream.on_written(values, written)
        elif isinstance(written, NotAccepted):
            stream.on_refused(values)


class _RedisWriter(Asking):
    def __init__(self, clients: StreamClients, seeds: Random) -> None:
        super().__init__(clients.world, "stream writer", seeds)
        self._clients = clients
        self.keep_doing((0.0, 0.5), self.poll)
        self.now_and_then((2.0, 10.0), self.leave)

    def on_idle(self) -> None:
        if self._clients.is_stopped:
            self.stop()
            return
        random, number = self.random, self.random.randrange(3)
        stream = self._clients.streams[number]
        key, maxlen = stream.key, (b"MAXLEN", b"%d" % random.choice((0, 2, 8)))
        for value in self._clients.new_values(random):
            trim = maxlen if number == _TRIMMED and random.random() < 0.2 else ()
            self.ask(partial(self._on_added, stream, value), (b"XADD", key, *trim, b"*", b"data", b"%d" % value))
        if random.random() < 0.1:
            self.ask(ignore, random.choice(((b"BUS.CLOSE", key), (b"DEL", key), (b"RENAME", key, key + b"-old"))))
        elif number == _TRIMMED and random.random() < 0.2:
            self.ask(ignore, (b"XTRIM", key, *maxlen))
        elif number == _EXPIRING and random.random() < 0.3:
            self.ask(ignore, (b"PEXPIRE", key, b"%d" % random.randint(200, 2000)))

    def _on_added(self, stream: LoggedStream, value: int, reply: object) -> None:
        if isinstance(reply, bytes):
            stream.on_acknowledged([value], parse_id(reply))


class _Reader(HttpRequester):
    """Reads a stream to its end, or until it is gone, and then begins again."""

    def __init__(self, clients: StreamClients, name: str, seeds: Random, stream: LoggedStream) -> None:
        super().__init__(clients, name, seeds)
        self.stream = stream
        self._after: Start = OLDEST
        self._mark = NO_MARK
        self._cursor: Cursor | None = None
        self._ended: Cursor | None = None  # the last end that it got
        self._mode: Mode = "page"
        self._due = Due(0)
        self._listens_since = 0.0

    @property
    def is_done(self) -> bool:
        incarnation = self.stream.incarnation
        return incarnation is None or (self._ended is not None and self._ended.incarnation is incarnation)

    def pause_s(self) -> float:
        """Draws the pause before the next request. Mostly a long poll comes back at once."""
        is_eager = self._cursor is not None and self._mode == "long-poll" and self.random.random() < 0.8
        return self.random.uniform(0.0, 0.005 if is_eager else 1.0)

    def act(self) -> None:
        random = self.random
        if self.clients.is_stopped and self.is_done:
            return
        if random.random() < 0.3:
            self._mode = random.choice(MODES)
        self.patience_s = random.choice(_READER_PATIENCE_S)
        self._due, self._listens_since = self.stream.due(), self.world.clock.now
        self.connect(self._on_response).read(StreamRead(APP, self.stream.key, self._after, mark=self._mark), self._mode)

    def _on_response(self, response: Page | str | Exception) -> None:
        stream, tally = self.stream, self.world.tally
        if isinstance(response, Page):
            self._cursor = stream.on_page(self.name, self._cursor, self._after == NOW, self._due, response)
            self._after, self._mark = response.offset, response.mark
            tally.stream_messages += len(response.values)
            if response.is_end:
                tally.stream_ends += 1
                self._ended = self._cursor
                self._begin_again()
        elif response == "gone":
            tally.streams_gone += 1
            stream.on_gone(self.name, self._cursor, self._due)
            self._begin_again()
        elif isinstance(response, str):
            stream.on_absent(self.name, self._due)
            if self.random.random() < 0.5:  # or else it tries its offset on the next stream
                self._begin_again()

    def _begin_again(self) -> None:
        self._cursor, self._after = None, NOW if self.random.random() < 0.2 else OLDEST
        self._mark = NO_MARK

    def poll(self, exchange: Exchange) -> None:
        if exchange.is_reading and exchange.is_open and self._cursor is not None:
            if self.stream.on_waiting(self.name, self._cursor, exchange.node, self._listens_since):
                self.leave()
            elif self._mode == "sse" and not self.clients.is_stopped and self.random.random() < 0.05:
                exchange.stop_reading()
                self.world.clock.after(self.random.uniform(0.2, 3.0), partial(self._read_again, exchange))
        super().poll(exchange)

    def _read_again(self, exchange: Exchange) -> None:
        self._listens_since = self.world.clock.now
        exchange.read_again()
