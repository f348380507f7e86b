"""What a check sees of the server: connections that speak in strings, names of its own, and a time in which it ends.

Names begin with a hash tag that no other run has. What they hold is deleted when the check is over, and connections are
closed. A name that a check subscribes to for good (`durable:`) is given up by the check itself.
"""

from __future__ import annotations

import secrets
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from enum import Enum
from itertools import count
from typing import Any, NamedTuple

from riverbus.client.address import Address
from riverbus.client.connection import encode_command
from riverbus.conformance.verdicts import Differs, Result, Unchecked, Unreachable, Verdict, settled, shown

Tree = tuple[str, Any]
Words = Sequence[bytes]
_TIMEOUT_S = 30.0
_AGGREGATES = {"*": 1, "%": 2, "~": 1, ">": 1}
CONNECT_S = 3.0
CHECK_S = 10.0
POLL_S = 0.01
ALL_EVENTS = "KEA"
_NUMBERS = count()  # numbers the checks
_TAGS_MAX = 1000  # enough for a Redis Cluster with very many nodes

Word = str | bytes | int
_MISSING = ("ERR unknown command", "ERR unknown subcommand", "ERR Unknown subcommand")
_FORBIDDEN = ("NOPERM", "NOAUTH")


class Wire:
    """A connection that shows replies as they are on the wire: a tree of (type byte, value), which loses nothing.

    `:1` is (":", b"1"), an array ("*", [...]), a map ("%", [key, value, key, ...]), and a null ("$", None).
    Raises OSError: ConnectionError if the server closes the connection or breaks the protocol, TimeoutError.
    """

    def __init__(
        self, port: int, host: str = "127.0.0.1", tls: ssl.SSLContext | None = None, timeout_s: float = _TIMEOUT_S
    ) -> None:
        self._socket = socket.create_connection((host, port), timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        self._file = self._socket.makefile("rb")

    def send(self, commands: Sequence[Words]) -> None:
        self.send_bytes(b"".join(encode_command(*words) for words in commands))

    def send_bytes(self, data: bytes) -> None:
        self._socket.sendall(data)

    def ask(self, *words: bytes) -> Tree:
        self.send([words])
        return self.read()

    def read(self) -> Tree:
        line = self._file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError(f"the server closed the connection{f' behind {line!r}' if line else ''}")
        kind, rest = chr(line[0]), line[1:-2]
        try:
            if kind in "$=!":
                size = int(rest)
                return kind, None if size < 0 else self._file.read(size + 2)[:-2]
            if kind in _AGGREGATES:
                count = int(rest)
                return kind, None if count < 0 else [self.read() for _ in range(count * _AGGREGATES[kind])]
        except ValueError:
            raise ConnectionError(f"the server broke the protocol: {line!r}") from None
        return kind, rest

    def is_readable(self, within_s: float) -> bool:
        """Does something come? Only while no reply is half read."""
        return bool(select.select([self._socket], [], [], within_s)[0])

    def let_wait(self, timeout_s: float) -> None:
        """From now on, each read waits at most so long."""
        self._socket.settimeout(max(timeout_s, 0.001))

    def close(self) -> None:
        self._file.close()
        self._socket.close()


class Refused(Exception):
    """An error reply."""


class Push(list[Any]):
    """RESP3 marks it as something that is no reply."""


class Client:
    """One connection. Text is as in Python's file names: bytes that are no UTF-8 are in it, too."""

    def __init__(self, wire: Wire, ends_at: float) -> None:
        self.wire = wire
        self._ends_at = ends_at
        self.heard: object = None  # the last answer

    def __call__(self, *words: Word) -> Any:
        """The reply. Raises Refused if it is an error."""
        self.send(words)
        return self.next()

    def error(self, *words: Word) -> str:
        """The text of the error that the command must be answered with; without words, that of the next answer."""
        try:
            reply = self(*words) if words else self.next()
        except Refused as refused:
            return str(refused)
        raise Differs(f"the server must answer with an error, got {shown(reply)}")

    def send(self, *commands: Sequence[object]) -> None:
        self.wire.let_wait(self._ends_at - time.monotonic())
        self.wire.send([words_of(words) for words in commands])

    def next(self) -> Any:
        self.wire.let_wait(self._ends_at - time.monotonic())
        self.heard = value = plain(self.wire.read())
        if isinstance(value, Refused):
            raise value
        return value

    def some(self, number: int) -> list[Any]:
        return [self.next() for _ in range(number)]

    def close(self) -> None:
        self.wire.close()


def words_of(words: Sequence[object]) -> Words:
    return [each if isinstance(each, bytes) else str(each).encode("utf-8", "surrogateescape") for each in words]


def plain(tree: Tree) -> Any:
    kind, value = tree
    if value is None or kind == "_":
        return None
    match kind:
        case "-" | "!":
            return Refused(_text(value))
        case ":":
            return int(value)
        case ",":
            return float(value)
        case "#":
            return value == b"t"
        case "%":
            return {_text(name[1]): plain(each) for name, each in zip(value[::2], value[1::2], strict=True)}
        case "*" | "~":
            return [plain(each) for each in value]
        case ">":
            return Push(plain(each) for each in value)
    return _text(value)


def _text(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape")


def fields(reply: Any) -> dict[str, Any]:
    """A map as RESP3 has it, and RESP2 as a flat array."""
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


class Kind(Enum):
    """A server promises what its kind can."""

    ALONE = "a server that has all keys, and no history"
    CLUSTER = "a node of a Redis Cluster"
    BUS = "a node of a bus, which keeps what is published"


class Facts(NamedTuple):
    """What the suite knows of the server before the first check."""

    name: str
    tag: str  # a hash tag whose keys this node of a Redis Cluster holds
    kind: Kind


class Server:
    def __init__(self, address: Address, facts: Facts, may_configure: bool) -> None:
        self.facts = facts
        self.may_configure = may_configure
        self.ends_at = time.monotonic() + CHECK_S
        self._address = address
        number = next(_NUMBERS)
        self._prefix = f"{{{facts.tag}}}:{number}:"
        self._scope = f"{facts.tag}:{number}:"
        self._names: set[str] = set()
        self._clients: list[Client] = []

    def name(self, word: str) -> str:
        """A name that no other check uses, for a channel, a key or anything else."""
        name = self._prefix + word
        self._names.add(name)
        return name

    def scattered(self, word: str, count: int) -> list[str]:
        """Names that a cluster keeps in several shards."""
        names = [f"{self._scope}{word}{number}" for number in range(count)]
        self._names.update(names)
        return names

    def short(self, text: str) -> str:
        """Removes from a text the part that is the same in all names."""
        return text.replace(self._prefix, "").replace(self._scope, "")

    def connect(self, protocol: int = 2, host: int = 0, name: str | None = None) -> Client:
        """`host` counts those of the URL. Raises Unreachable."""
        client = connect(self._address, self.ends_at, host)
        self._clients.append(client)
        if protocol != 2:
            client("HELLO", protocol)
        if name is not None:
            client("CLIENT", "SETNAME", name)
        return client

    def other_host(self) -> int:
        if len(self._address.hosts) < 2:
            raise Unchecked("this needs a URL with two nodes of the cluster: redis://HOST:PORT,HOST:PORT")
        return 1

    def until(self, condition: Callable[[], bool], what: str) -> None:
        while not condition():
            if time.monotonic() > self.ends_at:
                raise Differs(f"not within {CHECK_S:.0f} s: {what}")
            time.sleep(POLL_S)

    @contextmanager
    def keyspace_events(self) -> Iterator[None]:
        """Turns all keyspace events on for a while. They are a setting of the whole server."""
        client = self.connect()
        flags = fields(client("CONFIG", "GET", "notify-keyspace-events")).get("notify-keyspace-events", "")
        if set(ALL_EVENTS) <= set(flags):
            yield
            return
        if not self.may_configure:
            raise Unchecked(
                f"notify-keyspace-events is {flags!r}: with --configure the suite sets it, and sets it back"
            )
        client("CONFIG", "SET", "notify-keyspace-events", ALL_EVENTS)
        try:
            yield
        finally:
            client("CONFIG", "SET", "notify-keyspace-events", flags)

    @property
    def heard(self) -> str:
        """The last answer of the check's last connection."""
        return shown(self._clients[-1].heard) if self._clients else ""

    def close(self) -> None:
        for client in self._clients:
            client.close()
        if self._names:
            with suppress(OSError, Refused, Unreachable):
                self._delete()

    def _delete(self) -> None:
        with closing(connect(self._address, time.monotonic() + CHECK_S)) as client:
            client("DEL", *self._names)
            if self.facts.kind is Kind.BUS:
                # It keeps what was published. A group makes a key of that, which can be deleted.
                client.send(*(["BUS.LEN", name] for name in self._names))
                for name in [name for name in self._names if client.next()]:
                    client.send(["XGROUP", "CREATE", name, "g", "$", "MKSTREAM", "CHANNEL"])
                    client.wire.read()
                    client("DEL", name)


def connect(address: Address, ends_at: float, host: int = 0) -> Client:
    """Logged in. Raises Unreachable."""
    name, port = address.hosts[host]
    try:
        with ExitStack() as on_failure:
            client = Client(on_failure.enter_context(closing(Wire(port, name, address.tls, CONNECT_S))), ends_at)
            if address.password is not None:
                client("AUTH", *([] if address.user is None else [address.user]), address.password)
            on_failure.pop_all()
    except (OSError, Refused) as error:
        raise Unreachable(f"{name}:{port}: {error}") from None
    return client


def facts_of(address: Address) -> Facts:
    """Raises Unreachable."""
    try:
        with closing(connect(address, time.monotonic() + CHECK_S)) as client:
            client("PING")
            lines: dict[str, str] = {}
            with suppress(Refused):  # the user's rights may forbid it
                lines = dict(line.partition(":")[::2] for line in client("INFO", "server").splitlines())
            kind = Kind.CLUSTER if lines.get("redis_mode") == "cluster" else Kind.ALONE
            return Facts(_name(lines), _tag(client), Kind.BUS if "riverbus_version" in lines else kind)
    except (OSError, Refused) as error:
        raise Unreachable(
            f"the server refuses the suite's first commands, so check the URL and its login: {error}"
        ) from None


def _name(lines: dict[str, str]) -> str:
    """Others name the Redis that they are like, too."""
    for name in ("riverbus", "valkey", "dragonfly", "keydb", "redis"):
        if version := lines.get(f"{name}_version"):
            return f"{name} {version}"
    return "a server without a name"


def _tag(client: Client) -> str:
    """A node of a Redis Cluster sends clients away for the keys of other nodes."""
    run = secrets.token_hex(4)
    for number in count():
        tag = f"conformance-{run}-{number}" if number else f"conformance-{run}"
        try:
            client("EXISTS", f"{{{tag}}}")
        except Refused as refused:
            if not str(refused).startswith("MOVED") or number > _TAGS_MAX:
                raise
        else:
            return tag
    raise AssertionError("a bug in Riverbus: the endless search for a hash tag has ended")


# --- checks -----------------------------------------------------------------------------------------------------------


Ask = Callable[[Server], None]


class Check(NamedTuple):
    group: str
    name: str
    asks: str
    ask: Ask
    since: str  # the version of Redis that brought it, if many servers are older
    promised_by: frozenset[Kind]

    def run(self, server: Server) -> Result:
        """Raises Unreachable if the server is gone."""
        verdict, seen = self._verdict(server)
        return Result(self.group, self.name, self.asks, verdict, settled(server.short(seen)))

    def _verdict(self, server: Server) -> tuple[Verdict, str]:
        otherwise = Verdict.DIFFERS if server.facts.kind in self.promised_by else Verdict.NOT_SUPPORTED
        try:
            with closing(server):
                self.ask(server)
                return Verdict.HOLDS, server.heard
        except Refused as refused:
            text = str(refused)
            if text.startswith(_FORBIDDEN):
                return Verdict.NOT_CHECKED, text
            if self.since or text.startswith(_MISSING):
                return Verdict.NOT_SUPPORTED, text + (f" (Redis {self.since} has it)" if self.since else "")
            return otherwise, text
        except Differs as differs:
            return otherwise, str(differs)
        except Unchecked as unchecked:
            return Verdict.NOT_CHECKED, str(unchecked)
        except ValueError, TypeError, LookupError, AttributeError:  # it was taken apart
            return otherwise, f"an answer of another form: {server.heard}"
        except OSError as error:
            return otherwise, "no answer in time" if isinstance(error, TimeoutError) else str(error)


class Group:
    """A family of checks. `@group.check` adds a function, whose name and docstring are what people read."""

    def __init__(self, name: str, promised_by: Iterable[Kind] = Kind) -> None:
        """Servers of another kind are not wrong without it."""
        self.name = name
        self.checks: list[Check] = []
        self._promised_by = frozenset(promised_by)

    def newer(self, since: str) -> Callable[[Ask], Ask]:
        """Adds a check that many servers are too old for. An error then means that they don't have the feature."""
        return lambda ask: self.check(ask, since)

    def check(self, ask: Ask, since: str = "") -> Ask:
        assert ask.__doc__ is not None
        self.add(ask.__name__.replace("_", " "), " ".join(ask.__doc__.split()), ask, since)
        return ask

    def add(self, name: str, asks: str, ask: Ask, since: str = "") -> None:
        self.checks.append(Check(self.name, name, asks, ask, since, self._promised_by))
