"""The login of an edge at a home. Both prove that they know a secret of the edges, and then either may refuse.

    edge                            home
    HELLO            ------------>
                     <------------  HELLO
    PROOF            ------------>
                     <------------  PROOF, WELCOME
    ACCEPTED         ------------>                     the feed begins behind this

Either side may send REFUSED instead. A frame is a line: MAGIC and JSON, which a port of another kind rejects at once.
Proofs are made as between nodes (peers/handshake.py). A later version may change all but REFUSED and HELLO's version.
`Login` does no I/O. link.py runs it on a connection.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Annotated, NamedTuple

import msgspec

from riverbus.messages.feed import VERSION
from riverbus.messages.peer import bad_frame
from riverbus.runtime.config.units import Address
from riverbus.runtime.peers.handshake import TLS_RECORD, Transcript

MAGIC = b"RIVERBUS-FEED "
LINE_BYTES_MAX = 4096  # all that a stranger can make the other side hold
NAME_LENGTH_MAX = 128
NONCE_BYTES = 16
_REASON_LENGTH_MAX = 600  # it fits into a line, whatever JSON has to escape
_EDGE, _HOME = b"riverbus feed: edge\n", b"riverbus feed: home\n"


class ClientPorts(msgspec.Struct, frozen=True):
    """An edge's ports for clients. The home's users and apps must be safe to serve there."""

    resp: Address
    asks_for_certificates: bool
    http: Address


class Hello(msgspec.Struct, tag=True, rename={"client_ports": "doors"}):
    """Each side's first frame of a login. A home reveals only its version before the edge has authenticated."""

    version: int
    nonce: bytes
    name: Annotated[str, msgspec.Meta(max_length=NAME_LENGTH_MAX, pattern=r"\A[!-~]*\Z")] = ""
    cluster_id: str = ""  # that of the edge's former homes
    client_ports: ClientPorts | None = None


class Proof(msgspec.Struct, tag=True):
    digest: bytes


class Load(NamedTuple):
    """How suitable a home is for one more edge. The lowest value is the best."""

    is_unfit: bool = False
    edges: int = 0  # linked, or welcomed and still choosing


class Welcome(msgspec.Struct, tag=True):
    cluster_id: str
    load: Load = Load()


class Accepted(msgspec.Struct, tag=True):
    pass


class Refused(msgspec.Struct, tag=True):
    reason: str


class _Versioned(msgspec.Struct):
    """What every version can read of a frame."""

    version: int = VERSION


Frame = Hello | Proof | Welcome | Accepted | Refused


class LoginError(Exception):
    """An edge's login has failed.

    The text is for the logs of both sides, so it names the side that it means. `is_theirs`: the other side refused.
    """

    def __init__(self, reason: str, is_theirs: bool = False) -> None:
        super().__init__("".join(each if each.isprintable() else "?" for each in reason[:_REASON_LENGTH_MAX]))
        self.is_theirs = is_theirs


class Unfinished(LoginError):
    """The other side closed the connection silently: a health check, or an edge that has found another home."""


def encode(frame: Frame) -> bytes:
    return MAGIC + msgspec.json.encode(frame) + b"\r\n"


class Login(ABC):
    """One side of a login, without I/O. It calls `send` with each line."""

    other = ""  # "edge" or "home"
    other_title = ""  # what messages call the other side

    def __init__(self, mine: Hello, send: Callable[[bytes], None]) -> None:
        self.mine = mine
        self.theirs = Hello(VERSION, b"")
        self.rest = b""  # received, and not read yet. After the login, that is the start of the feed
        self._send = send
        self._expected: type[Frame] | None = Hello
        self._hellos = {"edge": b"", "home": b""}  # as they were sent

    @property
    def is_done(self) -> bool:
        return self._expected is None

    def start(self) -> None:
        """Begins the login on a new connection. The edge speaks first."""
        if self.other == "home":
            self._greet("edge")

    def _greet(self, side: str) -> None:
        self._hellos[side] = encode(self.mine)
        self._send(self._hellos[side])

    def receive(self, data: bytes) -> None:
        """Handles received bytes of the login.

        Raises LoginError. If this side refuses, it has sent the reason by then.
        """
        self.rest += data
        try:
            while not self.is_done and (frame := self._next()) is not None:
                self._expected = self._on_frame(frame)
        except LoginError as error:
            if not error.is_theirs:
                self._send(encode(Refused(str(error))))
            raise

    @abstractmethod
    def _on_frame(self, frame: Frame) -> type[Frame] | None:
        """Handles a frame of the login, and returns the type of the frame that must come next, if any."""

    def _bad_frame(self, error: object) -> LoginError:
        return LoginError(f"the {self.other_title} sent {bad_frame(error)}")

    def _next(self) -> Frame | None:
        if TLS_RECORD.match(self.rest):
            raise LoginError(f"only the {self.other_title} speaks TLS: see gateway.tls at both")
        if not MAGIC.startswith(self.rest[: len(MAGIC)]):
            raise LoginError(
                f"the {self.other_title} speaks another protocol: gateway.homes must name a gateway.listen"
            )
        size = self.rest.find(b"\n", 0, LINE_BYTES_MAX) + 1
        if not size:
            if len(self.rest) >= LINE_BYTES_MAX:
                raise self._bad_frame(f"it has more than {LINE_BYTES_MAX} bytes")
            return None
        line, self.rest = self.rest[:size], self.rest[size:]
        frame = self._decoded(line[len(MAGIC) :])
        if isinstance(frame, Refused):
            raise LoginError(frame.reason, is_theirs=True)
        if type(frame) is not self._expected:
            raise self._bad_frame(f"an unexpected {type(frame).__name__}")
        if isinstance(frame, Hello):
            self.theirs, self._hellos[self.other] = frame, line
        return frame

    def _decoded(self, text: bytes) -> Frame:
        try:
            if (version := msgspec.json.decode(text, type=_Versioned).version) != VERSION:
                edge, home = (version, VERSION) if self.other == "edge" else (VERSION, version)
                raise LoginError(
                    f"the edge uses feed protocol version {edge}, but the upstream node uses {home}: install the same "
                    "release on both"
                )
            frame: Frame = msgspec.json.decode(text, type=Frame)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise self._bad_frame(error) from None
        return frame

    def _transcript(self) -> Transcript:
        return Transcript(self._hellos["edge"], self._hellos["home"])


class EdgeLogin(Login):
    """The edge's side of a login.

    When it is done, the home waits for `accept`. So an edge can try several homes at once, and take one.
    """

    other, other_title = "home", "upstream node"

    def __init__(self, mine: Hello, secret: bytes, send: Callable[[bytes], None]) -> None:
        super().__init__(mine, send)
        self.cluster_id = ""
        self.load = Load()
        self._secret = secret

    def accept(self) -> None:
        self._send(encode(Accepted()))

    def _on_frame(self, frame: Frame) -> type[Frame] | None:
        if isinstance(frame, Hello):
            self._send(encode(Proof(self._transcript().proof(_EDGE, self._secret))))
            return Proof
        if isinstance(frame, Proof):
            if self._transcript().proven_secret(_HOME, frame.digest, [self._secret]) is None:
                raise LoginError(
                    "the upstream node does not know the edge's secret: check gateway.homes, and gateway.secret_file "
                    "or gateway.secret on both"
                )
            return Welcome
        assert isinstance(frame, Welcome)
        self.cluster_id, self.load = frame.cluster_id, frame.load
        return None


class HomeLogin(Login):
    """The home's side of a login. `judge` returns why an edge that knows a secret is refused, or ""."""

    other = other_title = "edge"
    client_ports: ClientPorts  # the edge's, once it has proved a secret

    def __init__(
        self,
        nonce: bytes,
        secrets: Sequence[bytes],
        cluster_id: str,
        judge: Callable[[ClientPorts], str],
        send: Callable[[bytes], None],
        load: Callable[[], Load] = Load,
    ) -> None:
        super().__init__(Hello(VERSION, nonce), send)
        self.is_welcomed = False
        self._load = load
        self.secret = b""  # the one that the edge has proved
        self._secrets = secrets
        self._cluster_id = cluster_id
        self._judge = judge

    def _on_frame(self, frame: Frame) -> type[Frame] | None:
        if isinstance(frame, Hello):
            self._greet("home")
            return Proof
        if isinstance(frame, Proof):
            self._on_proof(frame.digest)
            return Accepted
        return None

    def _on_proof(self, digest: bytes) -> None:
        if (secret := self._transcript().proven_secret(_EDGE, digest, self._secrets)) is None:
            raise LoginError(
                "the edge's secret is not in the upstream node's gateway.secret_file or gateway.secret: add it "
                "there, or correct the edge's"
            )
        self.secret, theirs = secret, self.theirs
        if theirs.cluster_id not in ("", self._cluster_id):
            raise LoginError(
                f"the edge serves another cluster, {theirs.cluster_id}, but the upstream node belongs to "
                f"{self._cluster_id}: correct gateway.homes, or restart the edge"
            )
        if theirs.client_ports is None or not theirs.name:
            raise self._bad_frame("its HELLO lacks its name or its ports")
        self.client_ports = theirs.client_ports
        if reason := self._judge(self.client_ports):
            raise LoginError(reason)
        welcome, self.is_welcomed = Welcome(self._cluster_id, self._load()), True
        self._send(encode(Proof(self._transcript().proof(_HOME, self.secret))) + encode(welcome))
