"""Reads what Redis clients send, and makes nouns of `commands/` of it. (encoders.py writes the replies.)

Clients send many similar commands in a row. So a chunk is read in three gears, from the fastest to the most general.
All give the same result, and each one hands over to the next where it cannot go on:
1. A `PublishModel` takes publishes and XADDs that differ from an earlier one only in their channels, and in their
   payloads or fields. Plain ones to one channel become one `Publish`.
2. `RequestReader.read_simple` takes any short commands, in one native call.
3. `RequestReader.read_one` takes everything else, and can go on after any byte.

Nouns come in the order of their commands. After a `Malformed` there is nothing more.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from riverbus._native import PublishModel
from riverbus.commands import Answered, Auth, Command, Hello, Malformed, Publish, Traced, XAdd, XReadGroup, count_of
from riverbus.commands.fields import field_count
from riverbus.limits import (
    CHANNEL_BYTES_MAX,
    KIB,
    NOUNS_PER_TURN,
    PUBLISH_RUN_BYTES_MAX,
    PUBLISH_RUN_MESSAGES_MAX,
    STRANGER_BYTES_PER_TURN,
    STRANGER_COMMANDS_PER_TURN,
)
from riverbus.messages import XADD, ErrorReply
from riverbus.wire.redis.parsing import RESERVED_PREFIX
from riverbus.wire.redis.reader import SIMPLE_WINDOW_BYTES_MAX, ProtocolError, RequestReader
from riverbus.wire.redis.table import may_be_shown, noun_of

_FIRST_WINDOW_BYTES = 5 * KIB  # what gear 2 reads before gear 1 is tried; then fourfold each time
_REMEMBERED_BYTES_MAX = 512
_MODELLED = (Publish, XAdd)


class _Bounds(NamedTuple):
    """Of a `PublishModel`."""

    reserved: bytes = RESERVED_PREFIX
    channel_bytes: int = CHANNEL_BYTES_MAX
    fields: int = 256
    run_messages: int = PUBLISH_RUN_MESSAGES_MAX
    run_bytes: int = PUBLISH_RUN_BYTES_MAX
    nouns: int = NOUNS_PER_TURN


class RedisProtocol:
    """The requests of one connection, in RESP2 and RESP3.

    The session's owner sets `authenticated` before each chunk. While it is False, only small commands are read, one at
    a time and none behind a login: the rights of this client are known only when the login was carried out.

    The work of one call is limited. While `has_more` is True, call `receive_data(b"")` in a later turn; without a
    login, only after the earlier commands were answered. `is_traced` is True while somebody uses MONITOR: commands that
    may be shown then come as `Traced`, one by one.
    """

    __slots__ = (
        "_is_broken",
        "_is_idle",
        "_last_hash",
        "_model",
        "_read_args",
        "_read_noun",
        "_reader",
        "_run",
        "_run_bytes",
        "_unread",
        "authenticated",
        "is_traced",
    )

    def __init__(self, *, authenticated: bool = False) -> None:
        self.authenticated = authenticated
        self.is_traced = False
        self._reader = RequestReader()
        self._is_broken = False
        self._is_idle = True  # True: the reader holds no part of a command
        self._model: PublishModel | None = None  # the next chunk probably begins with such a publish
        self._last_hash = 0  # of the last publish that gear 2 has read, without its channel and its payload
        self._read_args: list[bytes] = []  # of the last XREADGROUP: a consumer sends the same one again and again
        self._read_noun: Command
        self._run: Publish | None = None  # while receive_data runs: the last noun, if it may grow; else None
        self._run_bytes = 0  # the bytes of its payloads
        self._unread = b""  # the input after the commands that were handed over

    @property
    def held_bytes(self) -> int:
        """Bytes that were received and are not a command yet."""
        return self._reader.held_bytes + len(self._unread)

    @property
    def is_broken(self) -> bool:
        """The client broke the protocol. Nothing more of it is read."""
        return self._is_broken

    @property
    def has_more(self) -> bool:
        """There are received bytes that were not read yet."""
        return bool(self._unread)

    def receive_data(self, data: bytes) -> list[Command]:
        """The commands that `data` completes. After a `Malformed`, nothing more is returned."""
        nouns: list[Command] = []
        if self._is_broken:
            return nouns
        if self._unread:
            data = self._unread + data
            self._unread = b""
        at = 0
        if self._is_idle and self.authenticated:
            if self._model is not None and not self.is_traced:
                at, self._run_bytes = self._model.read(data, 0, nouns, None)
                if at == len(data):
                    return nouns
                self._run = nouns[-1] if nouns and type(nouns[-1]) is Publish else None
            if at < len(data):
                batch, at = self._reader.read_simple(data, at, _FIRST_WINDOW_BYTES)
                for args in batch:
                    self._take(args, nouns)
                if batch and type(nouns[-1]) in _MODELLED:
                    at = self._maybe_read_run(data, at, batch[-1], nouns)
            if at == len(data):
                self._run = None
                return nouns
        try:
            if self.authenticated:
                self._read(data, at, nouns)
            else:
                self._read_stranger(data, nouns)
        except ProtocolError as error:
            self._is_broken = True
            self._reader = RequestReader()
            nouns.append(Malformed(ErrorReply(f"ERR Protocol error: {error}")))
        self._run = None  # its noun is the session's now
        return nouns

    def hold(self, data: bytes) -> None:
        """Keep received data to be read later; see `has_more`."""
        self._unread += data

    def _read_stranger(self, data: bytes, nouns: list[Command]) -> None:
        reader = self._reader
        reader.is_trusted = False
        if not self._is_idle:
            data = reader.receive(data)
            self._is_idle = bool(data)
        at = count = 0
        while at < len(data):
            if count == STRANGER_COMMANDS_PER_TURN or at >= STRANGER_BYTES_PER_TURN:
                self._unread = data[at:]
                return
            count += 1
            args, at = reader.read_one(data, at)
            if args is None:
                self._is_idle = False
            elif args:
                noun = noun_of(args, is_stranger=True)
                nouns.append(noun)
                if type(noun) is Auth or type(noun) is Hello:
                    self._unread = data[at:]
                    return
            elif reader.refusal:
                nouns.append(_too_large(reader.refusal))

    def _read(self, data: bytes, at: int, nouns: list[Command]) -> None:
        reader = self._reader
        reader.is_trusted = True
        is_simple = at > 0  # else gear 2 was just tried, or would meet the middle of a command
        if not self._is_idle:
            data = reader.receive(data)
            self._is_idle = bool(data)
        window_bytes = _FIRST_WINDOW_BYTES
        exact = 1
        size = len(data)
        while at < size:
            if len(nouns) >= NOUNS_PER_TURN:
                self._unread = data[at:]
                return
            if is_simple:
                batch, at = reader.read_simple(data, at, window_bytes)
                for args in batch:
                    self._take(args, nouns)
                if batch:
                    at = self._maybe_read_run(data, at, batch[-1], nouns)
                    window_bytes = min(4 * window_bytes, SIMPLE_WINDOW_BYTES_MAX)
                    continue
            # A command that gear 2 can't read seldom comes alone. Doubling keeps the cost of the attempts linear.
            is_simple = True
            for _ in range(min(exact, NOUNS_PER_TURN - len(nouns))):
                args_or_none, at = reader.read_one(data, at)
                if args_or_none is None:
                    self._is_idle = False
                    return
                if args_or_none:
                    self._take(args_or_none, nouns)
                elif reader.refusal:
                    self._run = None
                    nouns.append(_too_large(reader.refusal))
                if at >= size:
                    return
            exact = min(2 * exact, NOUNS_PER_TURN)

    def _take(self, args: list[bytes], nouns: list[Command]) -> None:
        if args == self._read_args:
            noun = self._read_noun
        elif type(noun := noun_of(args)) is XReadGroup and sum(map(len, args)) <= _REMEMBERED_BYTES_MAX:
            self._read_args, self._read_noun = args, noun
        if self.is_traced and may_be_shown(args, noun):
            self._run = None
            nouns.append(Traced(args, noun))
            return
        if type(noun) is Publish:
            self._take_publish(noun, len(noun.payloads[0]), nouns)
        else:
            self._run = None
            nouns.append(noun)

    def _take_publish(self, noun: Publish, payloads_bytes: int, nouns: list[Command]) -> None:
        """Its payloads join the last noun, if they can."""
        run = self._run
        if (
            run is not None
            and run[0] == noun[0]
            and run[1] == noun[1]
            and run[3] == noun[3]
            and len(run[2]) + len(noun[2]) <= PUBLISH_RUN_MESSAGES_MAX
            and self._run_bytes + payloads_bytes <= PUBLISH_RUN_BYTES_MAX
        ):
            run[2].extend(noun[2])
            self._run_bytes += payloads_bytes
        else:
            self._run, self._run_bytes = noun, payloads_bytes
            nouns.append(noun)

    # --- gear 1: runs -------------------------------------------------------------------------------------------------

    def _maybe_read_run(self, data: bytes, at: int, args: list[bytes], nouns: list[Command]) -> int:
        """Gear 2 has read up to `at`, and `args` last. After two publishes that are alike, more of them may follow.

        Gear 2 reads only canonical RESP, so the bytes of `args` can be made again.
        """
        last = nouns[-1]
        if type(last) is XAdd:
            options = args[2 : -field_count(last.body)]
        elif type(last) is Publish:
            options = args[2:3] if last.kind == XADD else []
        else:
            return at
        before, self._last_hash = self._last_hash, hash((args[0], *options))
        if (count_of(last) < 2 and before != self._last_hash) or sum(map(len, options)) > _REMEMBERED_BYTES_MAX:
            return at
        self._model = _model_of(args[0], *options)
        at, self._run_bytes = self._model.read(data, at, nouns, self._run_bytes)
        self._run = nouns[-1] if type(nouns[-1]) is Publish else None
        return at


@lru_cache(64)  # all publishers use the same few
def _model_of(name: bytes, *options: bytes) -> PublishModel:
    """`options` are the arguments of an XADD between its key and its fields."""
    like = noun_of([name, b"key", *options, b"field", b"value"] if options else [name, b"channel", b"payload"])
    assert isinstance(like, _MODELLED)
    return PublishModel(like, name, options, _Bounds())


def _too_large(reason: str) -> Command:
    return Answered(ErrorReply(f"ERR {reason}"))
