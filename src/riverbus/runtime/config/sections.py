"""All keys of the configuration, with their defaults and descriptions. `riverbus config default` prints them (text.py).

Values have units, such as "10m" or "64MiB" (units.py). Secrets are of the type `SecretStr`, which never prints them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, HttpUrl, IPvAnyNetwork, SecretStr, model_validator
from pydantic_settings import BaseSettings, InitSettingsSource, PydanticBaseSettingsSource, SettingsConfigDict

from riverbus import limits
from riverbus.core.model.eviction import NO_EVICTION, POLICIES, Policy
from riverbus.core.model.glob import literal
from riverbus.core.model.rules import APART, DISK, DURABILITIES, MEMORY, QUORUM, SHARED
from riverbus.messages.credentials import trim_secret
from riverbus.quoting import echoed
from riverbus.runtime.config.apps import AppSection, apps_of
from riverbus.runtime.config.backup_section import Backup
from riverbus.runtime.config.lists import parse_globs, parse_words
from riverbus.runtime.config.passwords import canonical, read_slow
from riverbus.runtime.config.quantities import Bytes, Count, Milliseconds
from riverbus.runtime.config.suspect_settings import Doubt
from riverbus.runtime.config.units import (
    Address,
    Balanced,
    client_network,
    parse_address,
    parse_addresses,
    parse_cluster,
)
from riverbus.runtime.config.users import ClientTls, DoubtableSection, GatewayTls, Section, Tls, User
from riverbus.units import parse_bytes, parse_choice, parse_duration

LAYERS = ("flags", "environment", "file", "defaults")  # the first one that has a key wins
WORKERS_MAX = 64  # the node writes a feed for each, and with more it does little else


def _address(value: object) -> Address:
    if isinstance(value, Address):
        return value
    if not isinstance(value, str):
        raise ValueError(f"must be HOST:PORT, got {echoed(value)}")
    return parse_address(value)


def _if_text(parse: Callable[[str], object]) -> BeforeValidator:
    """Makes a validator that parses a value only if it is a string.

    A flag or a variable has text where the file may have a list or a table.
    """
    return BeforeValidator(lambda value: parse(value) if isinstance(value, str) else value)


def _workers(value: object) -> object:
    text = str(parse_choice(value))
    if text == "auto":
        return text
    if not (text.isascii() and text.isdigit() and int(text) <= WORKERS_MAX):
        raise ValueError(f"must be auto, or a number from 0 to {WORKERS_MAX}, got {echoed(value)}")
    return int(text)


def _bearer_token(stated: SecretStr) -> SecretStr:
    """Trims a token, as HTTP does with the header that carries it. Raises ValueError if no request could have it."""
    token = trim_secret(stated.get_secret_value())
    if not token:
        raise ValueError("must not be empty: give a token, or leave the setting out")
    if any(character < " " and character != "\t" for character in token):
        raise ValueError("must have no line break or control character, because an HTTP header can't hold one")
    return SecretStr(token)


def _password(stated: SecretStr) -> SecretStr:
    """Returns a password or its hash as it is. Raises ValueError if nobody could log in with it."""
    text = canonical(stated.get_secret_value())
    if not text:
        raise ValueError("must not be empty: give a password, or leave the setting out")
    if text.startswith("scrypt:"):
        read_slow(text)
    return stated


def _public_url(text: str) -> str:
    """Returns a URL as browsers spell it, without a final slash. Raises ValueError if it has more than an origin."""
    with suppress(ValueError):
        url = HttpUrl(text)
        origin = HttpUrl.build(scheme=url.scheme, host=url.host or "", port=url.port)
        if url == origin:
            return str(origin).removesuffix("/")
    got = "a URL with a login" if "@" in text else repr(text)
    raise ValueError(f"must be http[s]://HOST[:PORT], such as https://bus.example.com, got {got}")


BearerToken = Annotated[SecretStr, AfterValidator(_bearer_token)]
Listen = Annotated[Address, BeforeValidator(_address)]
Addresses = Annotated[tuple[Listen, ...], Field(max_length=limits.NODES_MAX), _if_text(parse_addresses)]
Networks = Annotated[tuple[Annotated[IPvAnyNetwork, AfterValidator(client_network)], ...], _if_text(parse_words)]
_BALANCERS = "networks of your TCP balancers, which must send a PROXY protocol header: 10.0.0.0/24,..."


class _ClientPort(Section):
    """A section with `listen` and `proxy_protocol`."""

    @model_validator(mode="after")
    def _mark_balanced(self) -> Self:
        values = vars(self)  # the model is frozen
        if values["proxy_protocol"] and values["listen"].is_loopback:
            values["listen"] = Balanced(*values["listen"])
        return self


class Node(Section):
    id: int = Field(default=1, ge=1, lt=2**32, description="this node's number, unique in its cluster")
    data: Path = Field(
        default=Path("riverbus-data"), description="directory of the log, the snapshots and the node's identity"
    )
    shards: int | None = Field(
        default=None,
        ge=1,
        le=limits.SHARDS_MAX,
        description="number of Raft groups that share the channels, 1 if a cluster is founded without it; it can't be "
        "changed later",
    )
    cluster: Annotated[dict[Annotated[int, Field(ge=1, lt=2**32)], Listen], _if_text(parse_cluster)] = Field(
        default={},
        max_length=limits.NODES_MAX,
        description='peer addresses of all nodes: "1=HOST:PORT,2=HOST:PORT,..."',
    )
    join: Addresses = Field(
        default=(),
        description="peer addresses of members of a running cluster, which this node is to join: HOST:PORT,...",
    )
    may_found: bool = Field(
        default=False,
        description="found the cluster if all nodes of node.join answer that they have none, and none has a lower id",
    )
    admit: Annotated[Literal["invited", "secret"], BeforeValidator(parse_choice)] = Field(
        default="invited",
        description="who may join: nodes that `riverbus member add` has named, or all with node.join and the secret",
    )
    secret_file: Path | None = Field(default=None, description="file with the secret that the cluster's nodes share")
    secret: SecretStr | None = Field(default=None, min_length=1, description="that secret itself, instead of a file")
    container: bool = Field(
        default=False, description="use the defaults for containers (docs/reference/containers.md); the image sets it"
    )
    relative_to: Annotated[Literal["cwd", "config"], BeforeValidator(parse_choice)] = Field(
        default="cwd", description='where relative paths in the file start: "cwd", or "config" for its own directory'
    )
    leave: Milliseconds = Field(
        default=limits.LEAVE_MS_DEFAULT,
        description="how long a node that is asked to stop may take to hand over its shards and clients",
    )
    workers: Annotated[int | Literal["auto"], BeforeValidator(_workers)] = Field(
        default=0,
        description='processes that serve the clients; 0: the node does; "auto": all cores but two, or 0 with fewer '
        "than four",
    )
    lease_reads: bool = Field(
        default=False,
        description="read under the leader's lease, which saves a round trip between nodes; their clocks must run at "
        "nearly the same rate",
    )

    @property
    def has_secret(self) -> bool:
        return self.secret is not None or self.secret_file is not None


class Resp(_ClientPort):
    listen: Listen = Field(default=Address("127.0.0.1", 6380), description="HOST:PORT for Redis clients")
    password: Annotated[SecretStr, AfterValidator(_password)] | None = Field(
        default=None, description='short for a [[user]] "default" with this password and all rights'
    )
    advertise: Listen | None = Field(
        default=None,
        description="HOST:PORT announced to clients of Sentinel and of a cluster; default: resp.listen, or its "
        "port with the host of the peer address",
    )
    redirect: Annotated[Literal["auto", "always", "never"], BeforeValidator(parse_choice)] = Field(
        default="auto",
        description='whether a stopping node gives clients another node\'s address: "auto" only those that return to '
        'their URL, "always" also those that keep it; use "never" behind a proxy or a port mapping',
    )
    publish_count: Annotated[Literal["cluster", "local"], BeforeValidator(parse_choice)] = Field(
        default="cluster",
        description='the receivers that PUBLISH counts: "cluster" for those of all nodes, "local" for this node\'s',
    )
    proxy_protocol: Networks = Field(default=(), description=_BALANCERS)


class Sentinel(Section):
    """A port that only gives out addresses, with its own login. It uses [tls]."""

    listen: Listen | None = Field(default=None, description="HOST:PORT for clients of Sentinel; default: no such port")
    advertise: Listen | None = Field(
        default=None, description="HOST:PORT under which other nodes list this port; default: sentinel.listen"
    )
    user: str = Field(default="default", pattern=r"^[!-~]{1,256}$", description="the user name of this port's login")
    password: SecretStr | None = Field(
        default=None, min_length=1, description="its password, written as in [[user]]; default: no login"
    )
    proxy_protocol: Networks = Field(default=(), description=_BALANCERS)

    @model_validator(mode="after")
    def _is_whole(self) -> Self:
        if not self.users and self.user != "default":
            raise ValueError(f"password must be set if user is, got only the user {self.user!r}")
        return self

    @property
    def users(self) -> tuple[User, ...]:
        return () if self.password is None else (User(name=self.user, password=self.password),)


class Acl(Section):
    file: Path | None = Field(default=None, description="a Redis ACL file; its users are added to those of [[user]]")


class Http(_ClientPort):
    listen: Listen = Field(
        default=Address("127.0.0.1", 6001),
        description="HOST:PORT for browsers (Pusher protocol) and for the HTTP API of their backends",
    )
    public_url: Annotated[str, AfterValidator(_public_url)] | None = Field(
        default=None,
        description="the address that `riverbus app add` and the console print, such as https://bus.example.com; "
        "default: this node's own",
    )
    shared: bool = Field(default=False, description="several nodes of one machine may listen on the same port")
    keep_built_in_app: bool = Field(
        default=False,
        description="for `riverbus dev` only: the built-in app, whose secret is public, goes on after an app is added",
    )
    compression: bool = Field(
        default=False, description="compress WebSocket messages for the clients that offer permessage-deflate"
    )
    drain_delay: Milliseconds = Field(
        default=0, description="how long a node that stops fails /ready and still serves, so that proxies notice first"
    )
    drain: Milliseconds = Field(
        default=limits.DRAIN_MS_DEFAULT, description="how long a node that stops takes to send its browsers to others"
    )
    proxies: Networks = Field(
        default=(), description="networks of your proxies, whose X-Forwarded-For is believed: 10.0.0.0/8,..."
    )
    proxy_protocol: Networks = Field(default=(), description=_BALANCERS)
    tls: Tls = Tls()


class Admin(Section):
    listen: Listen = Field(
        default=Address("127.0.0.1", 9601), description="HOST:PORT of the console, health and metrics"
    )
    token: BearerToken | None = Field(
        default=None, description="bearer token for /metrics, /status and the console's figures"
    )
    operator_token: BearerToken | None = Field(
        default=None,
        description="bearer token to see names and messages, and to change something; default: only commands with "
        "--data may",
    )
    tls: Tls = Tls()


class Peer(Section):
    listen: Listen | None = Field(default=None, description="HOST:PORT for other nodes; default: as in node.cluster")
    advertise: Listen | None = Field(
        default=None,
        description="HOST:PORT where other nodes reach this one; default: as in node.cluster, or peer.listen",
    )
    tls: Tls = Tls()


class Gateway(Section):
    """The link between edges and nodes. Both ends read this section."""

    listen: Listen | None = Field(default=None, description="HOST:PORT where a node takes edges; default: no such port")
    homes: Addresses = Field(default=(), description="for an edge, the gateway.listen of the nodes: HOST:PORT,...")
    secret_file: Path | None = Field(
        default=None,
        description="file with the edges' secrets, one a line: a node accepts them all, and an edge uses the first",
    )
    secret: SecretStr | None = Field(default=None, min_length=1, description="those lines, instead of a file")
    plaintext: bool = Field(default=False, description="allow links without TLS beyond loopback")
    tls: GatewayTls = GatewayTls()

    @property
    def has_secret(self) -> bool:
        return self.secret is not None or self.secret_file is not None

    def is_sealed(self, home: Address) -> bool:
        """Whether an edge connects to this home with TLS."""
        return self.tls.is_on or self.tls.ca is not None or not (home.is_loopback or self.plaintext)


def _one_of(*words: str) -> BeforeValidator:
    def parse(value: Any) -> Any:
        if (word := parse_choice(value)) not in words:
            raise ValueError(f"must be {', '.join(words[:-1])} or {words[-1]}, got {echoed(value)}")
        return word

    return BeforeValidator(parse)


Streams = Annotated[str, _one_of(SHARED, APART)]
StorageClass = Annotated[str, _one_of(MEMORY, DISK)]


class History(Section):
    count: Count = Field(default=limits.HISTORY_COUNT_DEFAULT, description="how many messages a channel keeps")
    age: Milliseconds = Field(default=limits.HISTORY_AGE_MS_DEFAULT, description="how long a channel keeps a message")
    bytes: Bytes = Field(default=limits.HISTORY_BYTES_DEFAULT, description="space for the messages of a channel")
    streams: Streams = Field(
        default=SHARED, description="a stream and a channel of one name: shared (one log), or apart as in Redis"
    )
    storage: StorageClass | None = Field(
        default=None, description="memory or disk; default: streams are on disk, and other channels in memory"
    )


class ChannelHistory(Section):
    """A rule's own limits. [history] has the others."""

    count: Count | None = None
    age: Milliseconds | None = None
    bytes: Bytes | None = None


class Channel(Section):
    """A channel rule. Rules that were set by BUS.RULE come first."""

    match: str = Field(min_length=1)
    app: str | None = Field(default=None, coerce_numbers_to_str=True)  # `match` follows its prefix. "": of no app
    history: ChannelHistory = ChannelHistory()
    durability: Annotated[str, _one_of(*DURABILITIES)] = QUORUM
    streams: Streams | None = None
    storage: StorageClass | None = None
    window: Annotated[
        int,
        BeforeValidator(parse_duration),
        Field(ge=limits.PUBLISH_WINDOW_MS_MIN, le=limits.PUBLISH_WINDOW_MS_MAX),
    ] = limits.PUBLISH_KEYS_MS
    payload: Annotated[int, BeforeValidator(parse_bytes), Field(ge=0, le=limits.MESSAGE_BYTES_MAX)] = (
        limits.MESSAGE_BYTES_MAX
    )


class Limits(Section):
    memory: Bytes = Field(
        default=0,
        description="memory that the default budgets and the size of requests follow; 0: that of the machine or "
        "container",
    )
    retained: Bytes = Field(
        default=0,
        description="memory for keys, and for history that is not on disk; 0: what fits the smallest voter, at most "
        "4GiB",
    )
    stored: Bytes = Field(default=0, description="space for history on disk; 0: a third of the smallest voter's disk")
    cache: Bytes = Field(default=0, description="memory for history on disk; 0: 256MiB, less on a small machine")
    client_memory: Bytes = Field(
        default=0,
        description="memory for clients' unfinished commands and unread output; 0: 1GiB, less on a small machine",
    )
    disk_reserve: Bytes = Field(
        default=limits.DISK_RESERVE_BYTES, description="with less free disk space than this the node refuses publishes"
    )
    sessions: int = Field(default=limits.SESSIONS_MAX, ge=1, description="how many clients may connect to a node")
    connections_per_address: int = Field(
        default=0, ge=0, description="how many clients may connect from one address; 0: no limit"
    )
    failed_logins: int = Field(
        default=limits.FAILED_LOGINS_MAX,
        ge=0,
        description="wrong passwords in a minute for a user from one address; 0: no limit",
    )
    commands_per_second: int = Field(
        default=0, ge=0, description="commands a second that the node reads from a connection; 0: no limit"
    )
    bytes_per_second: Bytes = Field(
        default=0, description="bytes a second that the node reads from a connection; 0: no limit"
    )
    user_commands_per_second: int = Field(
        default=0, ge=0, description="the same for all connections of a user together"
    )
    user_bytes_per_second: Bytes = Field(default=0, description="the same for all connections of a user together")
    failover_wait: Milliseconds = Field(
        default=int(limits.FAILOVER_WAIT_S * 1000),
        ge=int(limits.COMMAND_DEADLINE_S * 1000),
        description="how long a command waits for a leader while the node reaches a majority; an edge follows its home",
    )
    snapshot_log: Bytes = Field(
        default=limits.LOG_TRAILING_BYTES,
        gt=0,
        description="a snapshot is written after so many bytes of log, and so many are kept behind it; each shard has "
        "an equal part",
    )
    snapshot_age: Milliseconds = Field(
        default=int(limits.LOG_TRAILING_S * 1000),
        gt=0,
        description="... or so long after the last one, if something has changed",
    )


def _numbers(text: str) -> tuple[int | str, ...]:
    return tuple(int(part) if part.isdecimal() else part for part in parse_words(text))


class EvictionSection(DoubtableSection):
    """Which keys make room when limits.retained is used up (docs/use/cache.md)."""

    policy: Annotated[Policy, BeforeValidator(parse_choice)] = Field(
        default=NO_EVICTION, description=f"Redis' maxmemory-policy: {', '.join(POLICIES)}"
    )
    databases: Annotated[tuple[Annotated[int, Field(ge=0, lt=limits.DATABASES)], ...], _if_text(_numbers)] = Field(
        default=(), description="evict only keys of these databases: 1,2. Empty: of all"
    )
    patterns: Annotated[
        tuple[Annotated[str, Field(min_length=1, max_length=limits.SHORT_NAME_BYTES_MAX)], ...], _if_text(parse_globs)
    ] = Field(default=(), description="evict only keys that match one of these globs: cache:*,view:*. Empty: all keys")

    @property
    def covers_all_keys(self) -> bool:
        return self.policy != NO_EVICTION and not (self.databases or self.patterns)


class Durable(Section):
    """Subscribers whose client name begins with `durable:` (docs/use/durable-subscriptions.md)."""

    keep: Milliseconds = Field(
        default=limits.DURABLE_KEEP_MS_DEFAULT,
        gt=0,
        description="how long the node remembers a disconnected subscriber with a durable: name",
    )
    save: Milliseconds = Field(
        default=limits.DURABLE_SAVE_MS_DEFAULT,
        gt=0,
        description="how often its offset is saved; after a node's crash it gets the messages since then again",
    )
    gap_marker: str = Field(
        default="",
        max_length=256,
        description="first words of a message that reports a gap on its channel; none: report it on __riverbus__:gap",
    )


class Journal(Section):
    size: Bytes = Field(
        default=limits.JOURNAL_BYTES_DEFAULT,
        description="memory for what `riverbus explain` knows of past messages; 0: the node remembers nothing",
    )


def _log_level(value: object) -> object:
    """Parses a log level. It also takes the names of redis.conf, and "warn"."""
    level = parse_choice(value)
    return {"verbose": "debug", "notice": "info", "warn": "warning"}.get(str(level), level)


class Log(Section):
    level: Annotated[Literal["debug", "info", "warning", "error"], BeforeValidator(_log_level)] = Field(
        default="info", description="debug, info, warning or error"
    )
    format: Annotated[Literal["auto", "text", "json"], BeforeValidator(parse_choice)] = Field(
        default="auto", description="auto: text on a terminal, JSON elsewhere"
    )


class Config(BaseSettings):
    """All settings of a node or an edge, as `load` makes them.

    They never change. Tests may use `Config(flags={"node": {"id": 2}})`.
    """

    model_config = SettingsConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    node: Node = Node()
    resp: Resp = Resp()
    sentinel: Sentinel = Sentinel()
    acl: Acl = Acl()
    http: Http = Http()
    admin: Admin = Admin()
    peer: Peer = Peer()
    gateway: Gateway = Gateway()
    history: History = History()
    limits: Limits = Limits()
    eviction: EvictionSection = EvictionSection()
    tls: ClientTls = ClientTls()
    durable: Durable = Durable()
    backup: Backup = Backup()
    journal: Journal = Journal()
    log: Log = Log()
    channel: tuple[Channel, ...] = ()
    user: tuple[User, ...] = ()
    app: tuple[AppSection, ...] = ()

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Gives pydantic-settings a source for each of LAYERS, in the order in which it merges them.

        Each layer is a keyword with a tree of sections.
        """
        assert isinstance(init_settings, InitSettingsSource)
        layers = init_settings.init_kwargs
        assert set(layers) <= set(LAYERS), f"the keywords of Config must be among {LAYERS}, got {sorted(layers)}"
        return tuple(InitSettingsSource(settings_cls, layers.get(layer, {})) for layer in LAYERS)

    @cached_property
    def peer_listen(self) -> Address:
        return self.peer.listen or self.node.cluster.get(self.node.id) or Address("127.0.0.1", 7380)

    @cached_property
    def members(self) -> dict[int, Address]:
        """The peer address of each founder, this one included. A node that joins later has only its own."""
        founders = self.node.cluster if self.node.id in self.node.cluster else {self.node.id: self.peer_listen}
        return dict(sorted(founders.items()))

    @property
    def doubts(self) -> tuple[Doubt, ...]:
        return (*self.eviction.doubts, *self.backup.doubts)

    def pattern_of(self, channel: Channel) -> str:
        """The names on the bus that a rule matches."""
        prefix = next((app.prefix for app in apps_of(self.app) if app.id == channel.app), b"") if channel.app else b""
        return literal(prefix).decode() + channel.match

    @property
    def tls_sections(self) -> dict[str, Tls]:
        """The TLS sections of the ports, by the names that they have in the file."""
        found = {"tls": self.tls, "peer.tls": self.peer.tls, "admin.tls": self.admin.tls, "http.tls": self.http.tls}
        return found if self.gateway.listen is None else found | {"gateway.tls": self.gateway.tls}
