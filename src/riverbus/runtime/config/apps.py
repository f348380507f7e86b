"""The apps of the configuration. `Config.apps` decides when the built-in app is served instead."""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Self, TypeVar

import idna
from msgspec import UNSET
from pydantic import AfterValidator, BeforeValidator, Field, HttpUrl, SecretStr, ValidationInfo, model_validator

from riverbus import limits
from riverbus.messages.pusher import App, Webhook
from riverbus.runtime.config.lists import parse_list
from riverbus.runtime.config.patterns import channel_pattern, event_pattern, name_pattern, origin_pattern, some_events
from riverbus.runtime.config.providers import TokensTable
from riverbus.runtime.config.quantities import Bytes, Count, Milliseconds
from riverbus.runtime.config.units import Address, format_bytes, parse_bytes, parse_duration, reached_text
from riverbus.runtime.config.users import Section
from riverbus.wire.redis.parsing import RESERVED_PREFIX

SECRET_LENGTH_MIN = 16
# The demo chat shows earlier lines of its channel. Other private channels behave as they do in production.
BUILT_IN = App(
    id="1",
    key="app-key",
    secret="app-secret",
    prefix=b"",
    has_client_events=True,
    open_history=("presence-chat",),
    is_local=True,
)

T = TypeVar("T")


def _unless_stored(field: str, check: Callable[[T], T]) -> AfterValidator:
    """Makes a validator whose refusals spare what an earlier release has stored, so that its app is still served.

    The context of the validation has the names of the stored fields.
    """

    def validate(value: T, info: ValidationInfo) -> T:
        try:
            return check(value)
        except ValueError:
            if field in (info.context or ()):
                return value
            raise

    return AfterValidator(validate)


def _askable(url: HttpUrl) -> HttpUrl:
    """Refuses a name in Punycode that is not a valid international name."""
    try:
        if url.host is not None and url.host.startswith("xn--"):
            idna.decode(url.host)
    except ValueError as error:
        raise ValueError(f"must have a valid host name, got invalid Punycode: {error}") from error
    return url


def _listed(value: object) -> object:
    """Parses a list from a variable. Blank text stays invalid, because an empty list of origins admits every site."""
    return parse_list(value, str | dict) if isinstance(value, str) and value.strip() else value


def _webhooks(value: object) -> object:
    hooks = _listed(value)
    return [_stated_fields(hook) for hook in hooks] if isinstance(hooks, list) else hooks


def _stated_fields(hook: object) -> object:
    """Returns the fields that a webhook states. A URL may stand alone, and null stands for a field's default."""
    if isinstance(hook, dict):
        return {name: value for name, value in hook.items() if value is not None}
    return {"url": hook} if isinstance(hook, str) else hook


Key = Annotated[str, Field(pattern=r"^[A-Za-z0-9_\-]{1,64}$")]
HookPattern = Annotated[str, Field(min_length=1, max_length=50), AfterValidator(event_pattern)]
Origin = Annotated[str, _unless_stored("origins", origin_pattern)]
NamePattern = Annotated[str, AfterValidator(name_pattern)]
# 0 removes the limit. It becomes a rate that no client reaches.
ClientRate = Annotated[int, Field(ge=0), AfterValidator(lambda rate: rate or 1_000_000)]
Retry = Annotated[int, BeforeValidator(parse_duration), Field(ge=0, le=24 * 3_600_000)]
Grace = Annotated[int, BeforeValidator(parse_duration), Field(ge=0, le=60_000)]
Data = Annotated[int, BeforeValidator(parse_bytes), Field(ge=1, le=100 * limits.KIB)]
MemberBytes = Annotated[int, BeforeValidator(parse_bytes), Field(ge=1, le=limits.WEB_USER_BYTES_HIGHEST)]
StreamTtl = Annotated[int, BeforeValidator(parse_duration), Field(ge=1000, le=1000 * limits.STREAM_TTL_S_MAX)]
StreamBytes = Annotated[int, BeforeValidator(parse_bytes), Field(ge=1, lt=2**53)]


def _holds_something(size: int) -> int:
    """Rejects a number that was meant as megabytes, because it would delete the app's history."""
    if 0 < size < limits.APP_STORAGE_BYTES_MIN:
        least = format_bytes(limits.APP_STORAGE_BYTES_MIN)
        raise ValueError(f'must be 0 or at least {least}, got {size} bytes: write a unit, such as "{size}MiB"')
    return size


Storage = Annotated[Bytes, AfterValidator(_holds_something)]


def _not_boolean(value: object) -> object:
    """Refuses true and false, which pydantic would take for 1 and 0."""
    if isinstance(value, bool):
        raise ValueError(f"must be a number, got {json.dumps(value)}")
    return value


class WebhookSection(Section):
    """A URL that an app wants its channels' events posted to. text.py describes the keys."""

    url: Annotated[HttpUrl, AfterValidator(_askable)]
    events: Annotated[tuple[HookPattern, ...], _unless_stored("webhooks", some_events)] = ("*",)
    channels: Annotated[str, _unless_stored("webhooks", channel_pattern)] = Field(default="*", max_length=200)
    batch: int = Field(default=1, ge=1, le=limits.HOOK_BATCH_MAX)
    concurrency: Annotated[int, BeforeValidator(_not_boolean)] = Field(
        default=limits.HOOKS_AT_ONCE, ge=1, le=limits.HOOKS_AT_ONCE_HIGHEST
    )
    retry: Retry = 300_000

    def webhook(self) -> Webhook:
        return Webhook(
            url=str(self.url),
            events=self.events,
            channels=self.channels,
            retry_s=self.retry / 1000,
            batch=self.batch,
            concurrency=self.concurrency,
        )


class AppSection(Section):
    """An app for browsers and their backends. It is the same on all nodes. text.py describes the keys."""

    id: str = Field(pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.\-]{0,63}$", coerce_numbers_to_str=True)
    name: str = Field(default="", max_length=100, coerce_numbers_to_str=True)  # for people
    key: Key
    secret: SecretStr = Field(min_length=1)
    old_secret: SecretStr | None = None
    prefix: str | None = Field(default=None, max_length=200)  # None: the id and a colon
    origins: Annotated[tuple[Origin, ...], BeforeValidator(_listed)] = ()
    native_clients: bool = False
    client_events: bool = False
    open_history: Annotated[tuple[NamePattern, ...], BeforeValidator(_listed)] = ()
    subscription_count: bool = False
    members: int = Field(default=limits.WEB_MEMBERS_MAX, ge=1, le=10_000)
    member_bytes: MemberBytes = limits.WEB_USER_BYTES_MAX
    channels_per_connection: int = Field(default=limits.WEB_CHANNELS_MAX, ge=1, le=limits.WEB_CHANNELS_HIGHEST)
    data: Data = limits.WEB_EVENT_BYTES_MAX
    client_events_per_second: ClientRate = limits.WEB_EVENTS_PER_SECOND
    connections: int = Field(default=0, ge=0)
    connections_per_second: int = Field(default=0, ge=0)
    events_per_second: int = Field(default=0, ge=0)
    storage: Storage = 0
    history_count: Count | None = None
    history_age: Milliseconds | None = None
    history_bytes: Bytes | None = None
    grace: Grace = int(limits.WEB_GRACE_S * 1000)
    ban_waits: bool = True
    stream_shares: bool = True
    webhooks: Annotated[tuple[WebhookSection, ...], BeforeValidator(_webhooks)] = Field(default=(), max_length=16)
    enabled: bool = True
    stream_prefix: str | None = Field(default=None, max_length=200)  # None: the prefix and `stream:`
    stream_ttl: StreamTtl | None = None
    stream_idle: StreamTtl | None = None
    stream_bytes: StreamBytes = limits.STREAM_BYTES_DEFAULT
    tokens: TokensTable = None

    @model_validator(mode="after")
    def _list_fits(self) -> Self:
        if self.members * self.member_bytes > limits.WEB_LIST_BYTES_MAX:
            most = limits.WEB_LIST_BYTES_MAX // limits.MIB
            raise ValueError(
                f"members times member_bytes must be at most {most} MiB, because each member receives the whole list, "
                f"got {self.members} times {self.member_bytes}"
            )
        return self

    def app(self) -> App:
        history = self.history_count, self.history_age, self.history_bytes
        return App(
            id=self.id,
            key=self.key,
            secret=self.secret.get_secret_value(),
            old_secret="" if self.old_secret is None else self.old_secret.get_secret_value(),
            prefix=(f"{self.id}:" if self.prefix is None else self.prefix).encode(),
            origins=self.origins,
            has_native_clients=self.native_clients,
            has_client_events=self.client_events,
            is_enabled=self.enabled,
            has_counts=self.subscription_count,
            members_max=self.members,
            member_bytes_max=self.member_bytes,
            channels_max=self.channels_per_connection,
            data_max=self.data,
            client_events_per_second=self.client_events_per_second,
            web_clients_max=self.connections,
            web_clients_per_second=self.connections_per_second,
            events_per_second=self.events_per_second,
            grace_s=self.grace / 1000,
            ban_waits=UNSET if self.ban_waits else False,
            stream_shares=UNSET if self.stream_shares else False,
            webhooks=tuple([section.webhook() for section in self.webhooks]),
            own_stream_prefix=None if self.stream_prefix is None else self.stream_prefix.encode(),
            stream_ttl_s=None if self.stream_ttl is None else -(-self.stream_ttl // 1000),
            stream_bytes_max=self.stream_bytes,
            stream_idle_s=UNSET if self.stream_idle is None else self.stream_idle / 1000,
            provider=UNSET if self.tokens is None else self.tokens.provider(),
            open_history=self.open_history or UNSET,
            storage=self.storage or UNSET,
            history=UNSET if history == (None, None, None) else history,
        )


def new_id() -> str:
    """Draws a random id for an app. It is a number, as Pusher's Python library needs, and fits 31 bits."""
    return str(10**8 + secrets.randbelow(9 * 10**8))


def new_key() -> str:
    return secrets.token_hex(10)


def new_secret() -> str:
    return secrets.token_hex(limits.TOKEN_SECRET_BYTES_MIN // 2)


def with_variables(tables: list[Any], variables: Mapping[str, str]) -> tuple[list[Any], int]:
    """The file's [[app]] tables with the app of RIVERBUS_APP_*, and the index of that app.

    The variables override the table with their id, or the only table if they have no id. Otherwise they add an app.
    """
    for at, table in enumerate(tables):
        if not isinstance(table, dict):
            continue
        has_ids = "id" in variables and "id" in table
        if str(table["id"]) == variables["id"] if has_ids else len(tables) == 1:
            return [*tables[:at], {**table, **variables}, *tables[at + 1 :]], at
    return [*tables, dict(variables)], len(tables)


def contradictions(sections: tuple[AppSection, ...]) -> list[str]:
    apps = [section.app() for section in sections]
    found = []
    for app in apps:
        if app.prefix.startswith(RESERVED_PREFIX):
            found.append(f"app: the channels {RESERVED_PREFIX.decode()}... are reserved: choose another prefix")
        elif app.stream_prefix.startswith(RESERVED_PREFIX):
            found.append(f"app: the keys {RESERVED_PREFIX.decode()}... are reserved: choose another stream_prefix")
    for first, second in sorted(_colliding(apps)):
        other, app = apps[first], apps[second]
        if app.id == other.id or app.key == other.key:
            found.append(f"app: {other.id!r} and {app.id!r} must have different ids and keys")
        elif app.prefix.startswith(other.prefix) or other.prefix.startswith(app.prefix):
            found.append(
                f"app: the prefixes of {other.id!r} and {app.id!r} overlap, so the apps would share channels. "
                "Change one prefix"
            )
        else:
            found.append(
                f"app: a stream_prefix of {other.id!r} or {app.id!r} overlaps a prefix of the other app: "
                "change one of them"
            )
    return found


def _colliding(apps: list[App]) -> set[tuple[int, int]]:
    """Returns the pairs of indexes of apps that share an id or a key, or whose prefixes overlap.

    In sorted order, all names that begin with a prefix follow it directly.
    """
    first: dict[tuple[str, str], int] = {}
    pairs = {(first.setdefault(it, at), at) for at, app in enumerate(apps) for it in (("id", app.id), ("key", app.key))}
    around: list[tuple[bytes, int]] = []
    for prefix, at in sorted((it, at) for at, app in enumerate(apps) for it in (app.prefix, app.stream_prefix)):
        around = [each for each in around if prefix.startswith(each[0])]
        pairs |= {(min(at, other), max(at, other)) for _, other in around}
        around.append((prefix, at))
    return {(one, other) for one, other in pairs if one != other}


def exposures(sections: tuple[AppSection, ...], listen: Address) -> list[str]:
    """Returns what makes these apps unsafe to serve if a network can reach `listen`."""
    reached = reached_text("http", listen)
    found = []
    for app in [section.app() for section in sections]:
        if min(map(len, app.stated_secrets)) < SECRET_LENGTH_MIN:
            found.append(
                f"{reached}, and the secret of app {app.id!r} is shorter than {SECRET_LENGTH_MIN} characters: "
                "set a longer one"
            )
        if not app.prefix:
            found.append(
                f"{reached}, and app {app.id!r} has no prefix: set one, "
                "or anyone with its key could subscribe to all Redis channels"
            )
        if not app.stream_prefix:
            found.append(
                f"{reached}, and app {app.id!r} has an empty stream_prefix: set one, "
                "or its tokens could reach all streams"
            )
    return found
