"""Reads what Redis clients send, and makes nouns of `commands/` of it. (encoders.py writes the replies.)

Clients send many similar commands in a row. So a chunk is read in four gears, from the fastest to the most general. All
give the same result, and each one hands over to the next where it cannot go on:
0. `receive_data` itself takes a chunk that is one publish like the last one, from a client that waits for each reply.
1. `_read_run` takes publishes to one channel. They differ only in their payloads and become one `Publish`.
2. `RequestReader.read_simple` takes any short commands, in one native call.
3. `RequestReader.read_one` takes everything else, and can go on after any byte.

Nouns come in the order of their commands. After a `Malformed` there is nothing more.
"""

from __future__ import annotations

from struct import Struct

from riverbus.commands import Answered, Auth, Command, Hello, Malformed, Publish, Traced, XReadGroup
from riverbus.commands.fields import encode_many
from riverbus.limits import (
    KIB,
    NOUNS_PER_TURN,
    PUBLISH_RUN_BYTES_MAX,
    PUBLISH_RUN_MESSAGES_MAX,
    STRANGER_BYTES_PER_TURN,
    STRANGER_COMMANDS_PER_TURN,
)
from riverbus.messages import XADD, ErrorReply
from riverbus.wire.redis.reader import (
    CRLF,
    SIMPLE_BULK_BYTES_MAX,
    SIMPLE_WINDOW_BYTES_MAX,
    ProtocolError,
    RequestReader,
)
from riverbus.wire.redis.table import may_be_shown, noun_of

_FIRST_WINDOW_BYTES = 5 * KIB  # what gear 2 reads before gear 1 is tried; then fourfold each time
_RUN_WINDOW_BYTES = PUBLISH_RUN_BYTES_MAX  # framed bytes, so the payloads of one window fit into one noun
_SPLIT_BYTES = 29_000  # from 30,000 on, CPython prepares each search of `split` anew: that takes twice the time
_REMEMBERED_BYTES_MAX = 512
_new = tuple.__new__  # makes a noun in half the time


def _run_tables() -> tuple[list[bytes], list[int]]:
    """Tables by the size of `100\\r\\n<payload>`: its header, and the header's size. Impossible sizes never match."""
    size_max = SIMPLE_BULK_BYTES_MAX + 8
    headers = [b"x" * (size + 1) for size in range(size_max)]
    header_sizes = [0] * size_max
    for length in range(SIMPLE_BULK_BYTES_MAX + 1):
        header = b"%d\r\n" % length
        headers[len(header) + length] = header
        header_sizes[len(header) + length] = len(header)
    return headers, header_sizes


_RUN_HEADERS, _RUN_HEADER_SIZES = _run_tables()


class RedisProtocol:
    """The requests of one connection, in RESP2 and RESP3.

    The session's owner sets `authenticated` before each chunk. While it is False, only small commands are read, one at
    a time and none behind a login: the rights of this client are known only when the login was carried out.

    The work of one call is limited. While `has_more` is True, call `receive_data(b"")` in a later turn; without a
    login, only after the earlier commands were answered. `is_traced` is True while somebody uses MONITOR: commands that
    may be shown then come as `Traced`, one by one.
    """

    __slots__ = (
        "_alone",
        "_alone_before",
        "_is_broken",
        "_is_idle",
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
        self._alone: tuple[bytes, bytes, int, str] | None = None  # a publish up to "$"; its channel, kind, style
        self._alone_before = b""  # the channel of the previous lone publish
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
            if self._alone is not None and data.startswith(self._alone[0]) and not self.is_traced:
                # Gear 0 takes a third of gear 2's time. It is exact: the header has the length of all the rest.
                beginning, channel, kind, style = self._alone
                part = data[len(beginning) : -2]
                size = len(part)
                if size < len(_RUN_HEADERS) and part.startswith(_RUN_HEADERS[size]) and data[-2:] == CRLF:
                    return [_new(Publish, (channel, kind, [part[_RUN_HEADER_SIZES[size] :]], style))]
            batch, at = self._reader.read_simple(data, 0, _FIRST_WINDOW_BYTES)
            for args in batch:
                self._take(args, nouns)
            if at == len(data):
                self._run = None
                if len(batch) == 1 and type(noun := nouns[0]) is Publish:
                    self._remember_alone(data, batch[0], noun)
                return nouns
            if batch:
                at = self._maybe_read_run(data, at, batch, nouns)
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
                    at = self._maybe_read_run(data, at, batch, nouns)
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
            run = self._run
            channel, kind, payloads, style = noun
            payload_bytes = len(payloads[0])
            if (
                run is not None
                and run[0] == channel
                and run[1] == kind
                and run[3] == style
                and len(run[2]) < PUBLISH_RUN_MESSAGES_MAX
                and self._run_bytes + payload_bytes <= PUBLISH_RUN_BYTES_MAX
            ):
                run[2].append(payloads[0])
                self._run_bytes += payload_bytes
                return
            self._run = noun
            self._run_bytes = payload_bytes
        else:
            self._run = None
        nouns.append(noun)

    # --- gear 0: a lone publish -----------------------------------------------------------------------------------

    def _remember_alone(self, data: bytes, args: list[bytes], noun: Publish) -> None:
        """`data` was read as canonical RESP. Up to the payload's length it can be compared byte by byte."""
        self._alone = None
        if noun.kind == XADD:
            return
        payload = args[-1]
        if noun.channel == self._alone_before and payload == noun.payloads[0]:
            beginning = data[: -len(b"%d\r\n%b\r\n" % (len(payload), payload))]
            self._alone = (beginning, noun.channel, noun.kind, noun.style)
        self._alone_before = noun.channel

    # --- gear 1: runs -------------------------------------------------------------------------------------------------

    def _maybe_read_run(self, data: bytes, at: int, batch: list[list[bytes]], nouns: list[Command]) -> int:
        """If two publishes became one noun, more of them may follow. Read those."""
        if self._run is None or len(self._run.payloads) < 2:
            return at
        return self._read_run(data, at, batch[-1], nouns)

    def _read_run(self, data: bytes, at: int, args: list[bytes], nouns: list[Command]) -> int:
        """Read more publishes like the one with the arguments `args`; return where that ends.

        `args` was read as canonical RESP, so its bytes can be made again, and the chunk is split at them. That is exact
        if every part between two of them has the length that its header says. If a part has not, because a payload
        contains these bytes or the data is damaged, the next gear reads its window.
        """
        shared = b"*%d\r\n" % len(args) + b"".join([b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args[:-1]]) + b"$"
        separator = CRLF + shared
        shared_bytes = len(shared)
        while data.startswith(shared, at):
            payloads, taken = _uniform_payloads(data, at, shared)
            if not payloads:
                payloads, taken = _payloads(data[at + shared_bytes : at + shared_bytes + _SPLIT_BYTES], separator)
            if not payloads:
                break
            at += taken
            self._take_run(payloads, args[3:-1], nouns)
        return at

    def _take_run(self, payloads: list[bytes], fields: list[bytes], nouns: list[Command]) -> None:
        """Add payloads to the last noun, or to new ones. A noun has at most PUBLISH_RUN_BYTES_MAX."""
        run = self._run
        assert run is not None
        if run.kind == XADD:
            payloads = encode_many(fields, payloads)
        payloads_bytes = sum(map(len, payloads))
        room = PUBLISH_RUN_MESSAGES_MAX - len(run.payloads)
        if len(payloads) <= room and self._run_bytes + payloads_bytes <= PUBLISH_RUN_BYTES_MAX:
            run.payloads.extend(payloads)
            self._run_bytes += payloads_bytes
            return
        for first in range(0, len(payloads), PUBLISH_RUN_MESSAGES_MAX):
            run = run._replace(payloads=payloads[first : first + PUBLISH_RUN_MESSAGES_MAX])
            nouns.append(run)
        self._run = run
        self._run_bytes = sum(map(len, run.payloads))


def _too_large(reason: str) -> Command:
    return Answered(ErrorReply(f"ERR {reason}"))


def _payloads(window: bytes, separator: bytes) -> tuple[list[bytes], int]:
    """The payloads at the start of `<length> CRLF <payload> separator ...`, and the size of them with their separators.

    Only payloads in front of a separator count. If one has not the length that its header says, there are none.
    """
    parts = window.split(separator)
    parts.pop()  # cut, or the last: the next gear's
    sizes = list(map(len, parts))
    if not parts or max(sizes) >= len(_RUN_HEADERS):
        return [], 0
    if not all(map(bytes.startswith, parts, map(_RUN_HEADERS.__getitem__, sizes))):
        return [], 0
    payloads = [part[_RUN_HEADER_SIZES[len(part)] :] for part in parts]
    return payloads, sum(sizes) + len(parts) * len(separator)


def _uniform_payloads(data: bytes, at: int, shared: bytes) -> tuple[list[bytes], int]:
    """The payloads of a window's commands, and the size of these commands, if all have one size; otherwise none.

    Nothing has to be searched then, and it takes a third of the time of `_payloads`. It is exact, because the commands
    are made again of the payloads, and compared.
    """
    digits = data[at + len(shared) : at + len(shared) + 8].partition(CRLF)[0]
    if not digits.isdigit():
        return [], 0
    size = int(digits)
    head = b"%b%d\r\n" % (shared, size)
    stride = len(head) + size + 2
    count = min(len(data) - at, _RUN_WINDOW_BYTES) // stride
    end = at + count * stride
    if not (
        count and data.startswith(head, at) and data.startswith(head, end - stride) and data[end - 2 : end] == CRLF
    ):
        return [], 0
    payloads = Struct(f"{size}s{len(head) + 2}x" * (count - 1) + f"{size}s").unpack_from(data, at + len(head))
    if not data.startswith((CRLF + head).join(payloads), at + len(head)):
        return [], 0
    return list(payloads), end - at
