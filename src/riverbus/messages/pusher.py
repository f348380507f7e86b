"""The types of the Pusher protocol: what web clients and their backends send, and what they receive.

An *app* has a key, a secret and channels of its own. An *event* is a name and data; on the bus it is a JSON object, in
a message of the app's channel.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import NamedTuple, TypeAlias, TypeVar

import msgspec

from riverbus.limits import (
    HOOKS_AT_ONCE,
    STREAM_BYTES_DEFAULT,
    WEB_CHANNEL_LENGTH_MAX,
    WEB_CHANNELS_MAX,
    WEB_EVENT_BYTES_MAX,
    WEB_EVENTS_PER_SECOND,
    WEB_GRACE_S,
    WEB_MEMBERS_MAX,
    WEB_USER_BYTES_MAX,
    WEB_USER_LENGTH_MAX,
)
from riverbus.messages import ID_MIN, MessageId
from riverbus.messages.credentials import accepted_secrets
from riverbus.messages.nulls import without_optional_nulls
from riverbus.messages.refusals import Reason
from riverbus.messages.tokens import Provider, covers

RESERVED_EVENTS = ("pusher:", "pusher_internal:")  # names that begin like this belong to the server
CHANNEL_NAME = re.compile(rf"[A-Za-z0-9_\-=@,.;]{{1,{WEB_CHANNEL_LENGTH_MAX}}}")
SOCKET_ID = re.compile(r"[0-9]{1,20}\.[0-9]{1,20}")  # the id of a web client's connection
TRACEPARENT = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
ENCRYPTED = "private-encrypted-"  # such a channel's data must be encrypted by the backend
USER_CHANNEL = "#server-to-user-"  # the user's id follows: the channel has the events of one user

_ESCAPES = re.compile(rb"\\u[dD][89abAB]..\\u[dD][c-fC-F]..|(\\u[dD][89a-fA-F]..)|\\.")
Decoded = TypeVar("Decoded")


def is_target(name: str) -> bool:
    """Can an event go to a channel of this name? A backend can reach every user id that can sign in."""
    if name.startswith(USER_CHANNEL):
        return 0 < len(name) - len(USER_CHANNEL) <= WEB_USER_LENGTH_MAX
    return CHANNEL_NAME.fullmatch(name) is not None


def decode_json(decoder: msgspec.json.Decoder[Decoded], text: bytes | bytearray | str) -> Decoded:
    """Decodes a client's JSON. Raises as the decoder does, but takes two things that common encoders write.

    JavaScript makes half an emoji when it cuts a text by its length. It becomes U+FFFD, as when a browser sends such a
    text itself. An optional field that is null has its default.
    """
    try:
        return decoder.decode(text)
    except msgspec.DecodeError:
        data = text.encode() if isinstance(text, str) else bytes(text)
        mended = _ESCAPES.sub(lambda found: rb"\ufffd" if found[1] else found[0], data)
        mended = without_optional_nulls(mended, decoder.type)
        if mended == data:
            raise
        return decoder.decode(mended)


class BadRequest(Exception):
    """A request of a web client or a backend is refused. `status` is the HTTP status."""

    def __init__(self, reason: Reason) -> None:
        super().__init__(str(reason))
        self.reason = reason
        self.status = reason.cause.status


class Webhook(msgspec.Struct, frozen=True, kw_only=True):
    """A URL that an app wants its channels' events posted to. `events` and `channels` are glob patterns."""

    url: str
    events: tuple[str, ...] = ("*",)
    channels: str = "*"
    retry_s: float = 300.0  # an event is retried so long while the receiver accepts other events
    batch: int = 1  # events in one request
    concurrency: int = HOOKS_AT_ONCE  # requests at once


class App(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    rename={"web_clients_max": "pages_max", "web_clients_per_second": "pages_per_second"},
):
    """One [[app]] of the configuration, which says what its fields are for."""

    id: str
    key: str
    secret: str
    old_secret: str = ""
    prefix: bytes
    origins: tuple[str, ...] = ()
    has_native_clients: bool = False
    has_client_events: bool = True
    is_enabled: bool = True
    has_counts: bool = False  # are web clients sent a channel's subscriber count?
    members_max: int = WEB_MEMBERS_MAX  # in one presence channel
    member_bytes_max: int = WEB_USER_BYTES_MAX  # a member's id and info, as JSON
    channels_max: int = WEB_CHANNELS_MAX  # of each web client
    data_max: int = WEB_EVENT_BYTES_MAX  # the bytes of an event's data
    client_events_per_second: int = WEB_EVENTS_PER_SECOND  # for each web client
    # At each node; 0: no limit.
    web_clients_max: int = 0
    web_clients_per_second: int = 0  # new web clients from one address
    events_per_second: int = 0  # for the app's backends
    grace_s: float = WEB_GRACE_S  # for a member whose last web client is gone
    webhooks: tuple[Webhook, ...] = ()
    is_local: bool = False  # the built-in one: only for web clients and programs of this machine
    ban_waits: bool | msgspec.UnsetType = msgspec.UNSET  # unset stands for True, and is in no frame
    own_stream_prefix: bytes | None = None  # see `stream_prefix`
    stream_ttl_s: int | None = None  # for a PUT without an expiry
    stream_bytes_max: int = STREAM_BYTES_DEFAULT  # for appends over HTTP
    stream_idle_s: float | msgspec.UnsetType = msgspec.UNSET  # unset, it is in no frame. A gateway ignores it
    stream_shares: bool | msgspec.UnsetType = msgspec.UNSET  # unset stands for True, and is in no frame
    provider: Provider | msgspec.UnsetType = msgspec.UNSET  # unset, it is in no frame
    open_history: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET  # unset stands for none, and is in no frame
    storage: int | msgspec.UnsetType = msgspec.UNSET  # bytes in memory and on disk. Unset: no limit, and in no frame
    history: tuple[int | None, int | None, int | None] | msgspec.UnsetType = msgspec.UNSET  # count, age in ms, bytes

    def has_open_history(self, name: str) -> bool:
        """True if subscribers of this private or presence channel may read events from before they subscribed.

        `name` is the channel's name without the app's prefix.
        """
        return self.open_history is not msgspec.UNSET and covers(self.open_history, name)

    @property
    def stream_prefix(self) -> bytes:
        """The key of a stream over HTTP is this and its name. No channel's name has a colon, so none shares its log."""
        return self.prefix + b"stream:" if self.own_stream_prefix is None else self.own_stream_prefix

    @property
    def secrets(self) -> tuple[str, ...]:
        """All texts that prove a backend, with `secret` first."""
        return accepted_secrets(self.secret, self.old_secret)

    @property
    def stated_secrets(self) -> tuple[str, ...]:
        return (self.secret, self.old_secret) if self.old_secret else (self.secret,)


# --- what web clients send --------------------------------------------------------------------------------------------


class Join(msgspec.Struct, frozen=True):
    """`pusher:subscribe`. `since` and `was` come from web clients that resume.

    The subscription begins behind the id `since`, or with so many of the newest events.

    `witness` is a channel and an ID that the server has issued for that channel, and that the client's `since` depends
    on. If the history lacks that ID, the data was rolled back, and the subscription begins with a gap. A time
    (`is_time`) as the witness is never missing.
    """

    channel: str
    auth: str = ""
    channel_data: str | None = None
    since: MessageId | int | None = None
    was: tuple[str, ...] = ()  # the web client's earlier socket ids
    witness: tuple[str, MessageId] | None = None
    proof: str = ""  # the text of `since`, if that has a signature (core/pusher/admissions.py)
    floor: MessageId | None = ID_MIN  # the server lets the client read the events after this ID. None: only later ones


class Quit(msgspec.Struct, frozen=True):
    """`pusher:unsubscribe`"""

    channel: str


class SignIn(msgspec.Struct, frozen=True):
    """`pusher:signin`"""

    auth: str
    user_data: str = ""  # a token needs none


class Renew(msgspec.Struct, frozen=True):
    """`riverbus:token`"""

    token: str


class ClientEvent(msgspec.Struct, frozen=True):
    """An event whose name begins with `client-`: from one web client to the others in the channel. `data` is JSON."""

    event: str
    channel: str
    data: msgspec.Raw


class Ping(NamedTuple):
    keepalive: bool = False  # the client asks for frequent keepalives (core/pusher/keepalives.py)


class Pong(NamedTuple): ...


class Malformed(NamedTuple):
    reason: str


Said: TypeAlias = Join | Quit | SignIn | Renew | ClientEvent | Ping | Pong | Malformed


class SparingFrames(bytes):
    """Frames that some web clients get only in part. `spared` has socket ids, each with a byte range to leave out."""

    spared: Sequence[tuple[str, int, int]] = ()

    def without(self, sockets: Collection[str]) -> tuple[bytes, int]:
        """Returns the bytes for a web client that has, or had, these socket ids, and how many events exclude it."""
        kept, at = [], 0
        for socket, start, end in self.spared:
            if socket in sockets:
                kept.append(self[at:start])
                at = end
        return (b"".join([*kept, self[at:]]), len(kept)) if at else (bytes(self), 0)


# --- what web clients receive -----------------------------------------------------------------------------------------


class Notice(msgspec.Struct, frozen=True):
    """A frame to one web client. `data` is an object, which web clients get as JSON text."""

    event: str
    data: object
    channel: str | None = None
    id: str | None = None


class Failure(msgspec.Struct, frozen=True):
    """`pusher:error`. Codes from 4000 to 4299 also close the connection and say when the web client may come back.

    With `stays` the connection stays open. `channel` is the channel of a refused event: pusher-js calls its listeners.
    """

    code: int
    message: Reason
    stays: bool = False
    channel: str | None = None

    @property
    def is_final(self) -> bool:
        return self.code < 4300 and not self.stays


def failure_of(reason: Reason, channel: str | None = None) -> Failure:
    """Returns the error with the code that the reason's row has."""
    return Failure(reason.cause.socket_code, reason, channel=channel)


# Begins the producer of a BUS.PUBLISHRUN whose messages are an app's events. Nodes of 0.9 take it for any other name.
TRIGGER_PRODUCER = b"bus.event:"


class Event(msgspec.Struct, frozen=True, omit_defaults=True):
    """An event as the bus has it. `socket` is the web client that must not get it; `data` is JSON.

    `traceparent` names what its backend was doing when it sent the event (https://www.w3.org/TR/trace-context/).
    """

    event: str
    data: msgspec.Raw = msgspec.Raw(b'""')
    socket: str | None = None
    user_id: int | str | None = None
    traceparent: str | None = None
    outbox_row: str | None = None  # `BATCH:ID:OUTBOX`, by which a browser knows whether its state has the event
