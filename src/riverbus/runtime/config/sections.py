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
from riverbus.messages.pusher import App
from riverbus.quoting import echoed
from riverbus.runtime.config.apps import BUILT_IN, AppSection
from riverbus.runtime.config.backup_section import Backup
from riverbus.runtime.config.lists import parse_list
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
from riverbus.runtime.config.users import ALL_PERMISSIONS, ClientTls, DoubtableSection, GatewayTls, Section, Tls, User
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
Networks = Annotated[tuple[Annotated[IPvAnyNetwork, AfterValidator(client_network)], ...], _if_text(parse_list)]
_BALANCERS = 'The networks of the TCP load balancers that must send a PROXY protocol header, as in "10.0.0.0/24,...".'


class _ClientPort(Section):
    """A section with `listen` and `proxy_protocol`."""

    @model_validator(mode="after")
    def _mark_balanced(self) -> Self:
        values = vars(self)  # the model is frozen
        if values["proxy_protocol"] and values["listen"].is_loopback:
            values["listen"] = Balanced(*values["listen"])
        return self


class Node(Section):
    id: int = Field(default=1, ge=1, lt=2**32, description="The ID of this node, which must be unique in its cluster.")
    data: Path = Field(
        default=Path("riverbus-data"),
        description="The directory that stores the Raft log, the snapshots and the node's identity.",
    )
    shards: int | None = Field(
        default=None,
        ge=1,
        le=limits.SHARDS_MAX,
        description="The number of Raft groups that divide the channels among them. A new cluster has 1 if this is "
        "not set. You can't change the number later.",
    )
    cluster: Annotated[dict[Annotated[int, Field(ge=1, lt=2**32)], Listen], _if_text(parse_cluster)] = Field(
        default={},
        max_length=limits.NODES_MAX,
        description='The IDs and peer addresses of all nodes, as in "1=HOST:PORT,2=HOST:PORT,...".',
    )
    join: Addresses = Field(
        default=(),
        description='To join a running cluster, the peer addresses of some of its members, as in "HOST:PORT,...".',
    )
    may_found: bool = Field(
        default=False,
        description="Create a new cluster if all nodes in node.join report that they have no cluster, and this node "
        "has the lowest ID.",
    )
    admit: Annotated[Literal["invited", "secret"], BeforeValidator(parse_choice)] = Field(
        default="invited",
        description='Which nodes may join. "invited" admits only nodes added with `riverbus member add`. "secret" '
        "admits any node that has node.join and the cluster secret.",
    )
    secret_file: Path | None = Field(
        default=None, description="A file that contains the cluster secret, which all nodes share."
    )
    secret: SecretStr | None = Field(
        default=None, min_length=1, description="The cluster secret, as an alternative to node.secret_file."
    )
    container: bool = Field(
        default=False,
        description="Use the defaults for containers (see docs/reference/containers.md). The container image enables "
        "this setting.",
    )
    relative_to: Annotated[Literal["cwd", "config"], BeforeValidator(parse_choice)] = Field(
        default="cwd",
        description='The base for relative paths in the configuration file: "cwd" for the working directory, or '
        '"config" for the file\'s directory.',
    )
    leave: Milliseconds = Field(
        default=limits.LEAVE_MS_DEFAULT,
        description="The maximum time that a stopping node spends handing over its shards and clients to other nodes.",
    )
    workers: Annotated[int | Literal["auto"], BeforeValidator(_workers)] = Field(
        default=0,
        description="The number of worker processes that serve clients. With 0, the node serves clients itself. "
        '"auto" uses all cores but two, or 0 if there are fewer than four cores.',
    )
    lease_reads: bool = Field(
        default=False,
        description="Serve reads under the leader's lease, which saves a round trip between nodes. The nodes' clocks "
        "must run at nearly the same rate.",
    )

    @property
    def has_secret(self) -> bool:
        return self.secret is not None or self.secret_file is not None


class Resp(_ClientPort):
    listen: Listen = Field(
        default=Address("127.0.0.1", 6380), description="The HOST:PORT on which to accept Redis clients."
    )
    password: Annotated[SecretStr, AfterValidator(_password)] | None = Field(
        default=None,
        description='A shorthand for a [[user]] named "default" that has this password and all permissions.',
    )
    advertise: Listen | None = Field(
        default=None,
        description="The HOST:PORT that is announced to Sentinel and Redis Cluster clients. Defaults to resp.listen, "
        "or to the port of resp.listen on the host of the peer address.",
    )
    redirect: Annotated[Literal["auto", "always", "never"], BeforeValidator(parse_choice)] = Field(
        default="auto",
        description='Which clients a stopping node redirects to another node. "auto" redirects only clients that '
        'later return to their configured URL, and "always" also redirects clients that keep the new '
        'address. Use "never" behind a proxy or port mapping.',
    )
    publish_count: Annotated[Literal["cluster", "local"], BeforeValidator(parse_choice)] = Field(
        default="cluster",
        description='Which subscribers the reply to PUBLISH counts: "cluster" for all nodes, or "local" for this '
        "node only.",
    )
    proxy_protocol: Networks = Field(default=(), description=_BALANCERS)


class Sentinel(Section):
    """A port that only gives out addresses, with its own login. It uses [tls]."""

    listen: Listen | None = Field(
        default=None, description="The HOST:PORT on which to accept Sentinel clients. The port is disabled by default."
    )
    advertise: Listen | None = Field(
        default=None,
        description="The HOST:PORT that other nodes announce for this node's Sentinel port. Defaults to "
        "sentinel.listen.",
    )
    user: str = Field(
        default="default",
        pattern=r"^[!-~]{1,256}$",
        description="The user name for authenticating on the Sentinel port.",
    )
    password: SecretStr | None = Field(
        default=None,
        min_length=1,
        description="The password for the Sentinel port, in the same format as in [[user]]. By default, the port "
        "requires no authentication.",
    )
    proxy_protocol: Networks = Field(default=(), description=_BALANCERS)

    @model_validator(mode="after")
    def _is_whole(self) -> Self:
        if not self.users and self.user != "default":
            raise ValueError(f"password must be set if user is, got only the user {self.user!r}")
        return self

    @property
    def users(self) -> tuple[User, ...]:
        return () if self.password is None else (User(name=self.user, password=self.password, rules=ALL_PERMISSIONS),)


class Acl(Section):
    file: Path | None = Field(
        default=None, description="A Redis ACL file. Its users are added to the users in the [[user]] tables."
    )


class Http(_ClientPort):
    listen: Listen = Field(
        default=Address("127.0.0.1", 6001),
        description="The HOST:PORT on which to serve browsers (the Pusher protocol) and the HTTP API for backends.",
    )
    public_url: Annotated[str, AfterValidator(_public_url)] | None = Field(
        default=None,
        description="The URL that `riverbus app add` and the console display, such as https://bus.example.com. "
        "Defaults to this node's own address.",
    )
    shared: bool = Field(
        default=False, description="Allow several nodes on one machine to listen on the same HTTP port."
    )
    compression: bool = Field(
        default=False, description="Compress WebSocket messages for clients that support permessage-deflate."
    )
    drain_delay: Milliseconds = Field(
        default=0,
        description="How long a stopping node keeps serving clients while /ready fails, so that proxies have time to "
        "stop sending traffic to it.",
    )
    drain: Milliseconds | None = Field(
        default=None,
        description="The period over which a stopping node disconnects its browsers, so that they reconnect to other "
        "nodes. If this is not set, browsers leave as fast as the other nodes admit them, which takes between 5 s and "
        "two thirds of node.leave.",
    )
    proxies: Networks = Field(
        default=(),
        description='The networks of the proxies whose X-Forwarded-For header is trusted, as in "10.0.0.0/8,...".',
    )
    proxy_protocol: Networks = Field(default=(), description=_BALANCERS)
    tls: Tls = Tls()


class Admin(Section):
    listen: Listen = Field(
        default=Address("127.0.0.1", 9601),
        description="The HOST:PORT on which to serve the console, health checks and metrics.",
    )
    token: BearerToken | None = Field(
        default=None,
        description="The bearer token for read-only access to /metrics, /status and the statistics in the console.",
    )
    operator_token: BearerToken | None = Field(
        default=None,
        description="The bearer token for viewing names and messages, and for making changes. If it is not set, only "
        "commands that you run with --data have this access.",
    )
    tls: Tls = Tls()


class Peer(Section):
    listen: Listen | None = Field(
        default=None,
        description="The HOST:PORT on which to accept connections from other nodes. Defaults to this node's address "
        "in node.cluster.",
    )
    advertise: Listen | None = Field(
        default=None,
        description="The HOST:PORT at which other nodes reach this node. Defaults to this node's address in "
        "node.cluster, or to peer.listen.",
    )
    tls: Tls = Tls()


class Gateway(Section):
    """The link between edges and nodes. Both ends read this section."""

    listen: Listen | None = Field(
        default=None,
        description="On a node, the HOST:PORT on which to accept edges, which are processes that serve clients but "
        "store no data. The port is disabled by default.",
    )
    homes: Addresses = Field(
        default=(), description='On an edge, the gateway.listen addresses of the upstream nodes, as in "HOST:PORT,...".'
    )
    secret_file: Path | None = Field(
        default=None,
        description="A file with the secrets that authenticate edges, one per line. A node accepts any of the "
        "secrets, and an edge uses the first.",
    )
    secret: SecretStr | None = Field(
        default=None,
        min_length=1,
        description="The secrets that authenticate edges, one per line, as an alternative to gateway.secret_file.",
    )
    plaintext: bool = Field(
        default=False,
        description="Allow connections between edges and nodes without TLS, even on addresses other than loopback.",
    )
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
    count: Count = Field(
        default=limits.HISTORY_COUNT_DEFAULT, description="The maximum number of messages that a channel retains."
    )
    age: Milliseconds = Field(
        default=limits.HISTORY_AGE_MS_DEFAULT, description="How long a channel retains a message."
    )
    bytes: Bytes = Field(
        default=limits.HISTORY_BYTES_DEFAULT,
        description="The maximum total size of the messages that a channel retains.",
    )
    streams: Streams = Field(
        default=APART,
        description='Whether a stream and a channel with the same name are separate as in Redis ("apart"), or one log '
        '("shared").',
    )
    storage: StorageClass | None = Field(
        default=None,
        description='Where history is stored: "memory" or "disk". By default, streams are stored on disk and other '
        "channels in memory.",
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
        description="The amount of memory from which the default memory limits and the request size limit are "
        "derived. 0 uses the memory of the machine or container.",
    )
    retained: Bytes = Field(
        default=0,
        description="The memory limit for keys and in-memory history. 0 chooses a limit that fits the voting node "
        "with the least memory, up to 4GiB.",
    )
    stored: Bytes = Field(
        default=0,
        description="The disk space limit for on-disk history. 0 uses a third of the smallest disk among the voting "
        "nodes.",
    )
    cache: Bytes = Field(
        default=0, description="The memory cache size for on-disk history. 0 uses 256MiB, or less on a small machine."
    )
    client_memory: Bytes = Field(
        default=0,
        description="The memory limit for clients' incomplete commands and unread output. 0 uses 1GiB, or less on a "
        "small machine.",
    )
    disk_reserve: Bytes = Field(
        default=limits.DISK_RESERVE_BYTES,
        description="The node rejects publishes when its free disk space falls below this amount.",
    )
    sessions: int = Field(
        default=limits.SESSIONS_MAX, ge=1, description="The maximum number of client connections to a node."
    )
    connections_per_address: int = Field(
        default=0, ge=0, description="The maximum number of client connections from one address. 0 means no limit."
    )
    failed_logins: int = Field(
        default=limits.FAILED_LOGINS_MAX,
        ge=0,
        description="The maximum number of wrong passwords per minute for one user from one address. 0 means no limit.",
    )
    commands_per_second: int = Field(
        default=0,
        ge=0,
        description="The maximum number of commands per second that the node reads from one connection. 0 means no "
        "limit.",
    )
    bytes_per_second: Bytes = Field(
        default=0,
        description="The maximum number of bytes per second that the node reads from one connection. 0 means no limit.",
    )
    user_commands_per_second: int = Field(
        default=0, ge=0, description="Like limits.commands_per_second, but for all connections of one user combined."
    )
    user_bytes_per_second: Bytes = Field(
        default=0, description="Like limits.bytes_per_second, but for all connections of one user combined."
    )
    failover_wait: Milliseconds = Field(
        default=int(limits.FAILOVER_WAIT_S * 1000),
        ge=int(limits.COMMAND_DEADLINE_S * 1000),
        description="How long a command waits for a leader while the node can reach a quorum. An edge uses its "
        "upstream node's value.",
    )
    snapshot_log: Bytes = Field(
        default=limits.LOG_TRAILING_BYTES,
        gt=0,
        description="Write a snapshot after the Raft log has grown by this many bytes, and retain this much log "
        "before the snapshot. The amount is divided equally among the shards.",
    )
    snapshot_age: Milliseconds = Field(
        default=int(limits.LOG_TRAILING_S * 1000),
        gt=0,
        description="Also write a snapshot when this much time has passed since the last snapshot, if any data has "
        "changed.",
    )


def _numbers(text: str) -> list[int | str]:
    return [int(item) if str(item).isdecimal() else item for item in parse_list(text, int | str)]


class EvictionSection(DoubtableSection):
    """Which keys make room when limits.retained is used up (docs/use/cache.md)."""

    policy: Annotated[Policy, BeforeValidator(parse_choice)] = Field(
        default=NO_EVICTION,
        description=f"The eviction policy, like maxmemory-policy in Redis. One of {', '.join(POLICIES)}.",
    )
    databases: Annotated[tuple[Annotated[int, Field(ge=0, lt=limits.DATABASES)], ...], _if_text(_numbers)] = Field(
        default=(), description='Evict only keys in these databases, as in "1,2". An empty value means all databases.'
    )
    patterns: Annotated[
        tuple[Annotated[str, Field(min_length=1, max_length=limits.SHORT_NAME_BYTES_MAX)], ...], _if_text(parse_list)
    ] = Field(
        default=(),
        description='Evict only keys that match one of these glob patterns, as in "cache:*,view:*". An empty value '
        "means all keys.",
    )

    @property
    def covers_all_keys(self) -> bool:
        return self.policy != NO_EVICTION and not (self.databases or self.patterns)


class Durable(Section):
    """Subscribers whose client name begins with `durable:` (docs/use/durable-subscriptions.md)."""

    keep: Milliseconds = Field(
        default=limits.DURABLE_KEEP_MS_DEFAULT,
        gt=0,
        description="How long the node remembers a disconnected durable subscriber, which is a client whose name "
        'starts with "durable:".',
    )
    save: Milliseconds = Field(
        default=limits.DURABLE_SAVE_MS_DEFAULT,
        gt=0,
        description="How often a durable subscriber's offset is saved. If the node crashes, the messages since the "
        "last save are delivered again.",
    )
    gap_marker: str = Field(
        default="",
        max_length=256,
        description="If set, a gap is reported on the affected channel, in a message that starts with this text. "
        "Otherwise, gaps are reported on the channel `__riverbus__:gap`.",
    )


class Journal(Section):
    size: Bytes = Field(
        default=limits.JOURNAL_BYTES_DEFAULT,
        description="The memory for the records of past messages that `riverbus explain` uses. 0 disables these "
        "records.",
    )


def _log_level(value: object) -> object:
    """Parses a log level. It also takes the names of redis.conf, and "warn"."""
    level = parse_choice(value)
    return {"verbose": "debug", "notice": "info", "warn": "warning"}.get(str(level), level)


class Log(Section):
    level: Annotated[Literal["debug", "info", "warning", "error"], BeforeValidator(_log_level)] = Field(
        default="info", description='The minimum severity to log: "debug", "info", "warning" or "error".'
    )
    format: Annotated[Literal["auto", "text", "json"], BeforeValidator(parse_choice)] = Field(
        default="auto",
        description='The log format: "text", "json", or "auto" for text on a terminal and JSON otherwise.',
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
    _is_for_development: bool = False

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

    def for_development(self) -> Self:
        """Returns this configuration for a node of `riverbus dev` or an embedded bus. No setting has this effect."""
        config = self.model_copy()
        config._is_for_development = True
        return config

    @property
    def is_for_development(self) -> bool:
        return self._is_for_development

    @property
    def apps(self) -> tuple[App, ...]:
        """The configured apps. If there are none, a node for development has the built-in app.

        The built-in app's secret is public, and its channels are those of Redis clients. It therefore requires an HTTP
        port on loopback, and a Redis port that asks for neither a password nor a certificate.
        """
        if self.app or not self._is_for_development:
            return tuple([section.app() for section in self.app])
        needs_login = self.user and not any(it.name == "default" and it.enabled and it.is_nopass for it in self.user)
        is_open = self.http.listen.is_loopback and not needs_login and not self.tls.asks_for_certificates
        return (BUILT_IN,) if is_open else ()

    def pattern_of(self, channel: Channel) -> str:
        """The names on the bus that a rule matches."""
        prefix = next((app.prefix for app in self.apps if app.id == channel.app), b"") if channel.app else b""
        return literal(prefix).decode() + channel.match

    @property
    def tls_sections(self) -> dict[str, Tls]:
        """The TLS sections of the ports, by the names that they have in the file."""
        found = {"tls": self.tls, "peer.tls": self.peer.tls, "admin.tls": self.admin.tls, "http.tls": self.http.tls}
        return found if self.gateway.listen is None else found | {"gateway.tls": self.gateway.tls}
