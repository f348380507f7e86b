"""The JSON of the admin endpoints that commands read. A node builds these types, and the command line decodes by them.

The field names are public. A new field is `NotRequired`, so that the answer of an earlier release decodes too. The
other answers are in core/model/status.py, core/observe/explain/answers.py, console/facts.py and
runtime/tracing/records.py.
"""

from __future__ import annotations

from typing import Any, Generic, NotRequired, TypedDict, TypeVar

import msgspec

T = TypeVar("T")


class ByNode(TypedDict, Generic[T]):
    """The answers of a cluster query by node name, and for each node without one the reason."""

    nodes: dict[str, T]
    silent: dict[str, str]


class LogRecord(msgspec.Struct, omit_defaults=True):
    """A record of an app's debug log."""

    at_ms: int
    process: str
    kind: str
    what: str
    text: str
    details: dict[str, Any]
    advice: str = ""
    socket_id: str = ""
    user: str = ""
    member: str = ""
    channel: str = ""
    stream: str = ""


class LogAnswer(msgspec.Struct):
    """The answer to GET /api/apps/ID/log."""

    records: list[LogRecord]
    next: str
    left_out: int
    lapsed: list[str]
    silent: dict[str, str]


class MemberAnswer(TypedDict):
    node: int
    name: str
    wants: str  # voter, learner, invited or gone
    votes_in: int  # shards
    learns_in: int
    leads: list[int]
    is_to_lead: list[int]
    is_linked: bool
    is_drained: bool
    is_away: bool
    address: str
    client_address: str
    release: str
    trouble: str
    lag_s: NotRequired[float]  # of a learner in reach: an upper bound


class RefusedNode(TypedDict):
    """A node that asked to join, and was refused."""

    node: int  # 0 if it gave no number
    host: str
    reason: str


class MembersAnswer(TypedDict):
    """GET /members, and the answer to a change, which lacks the last two fields."""

    version: int
    shards: int
    shards_done: int  # those whose Raft group has this membership
    refused: str
    is_removed: bool
    lacks: list[str]
    members: list[MemberAnswer]
    visitors: NotRequired[list[RefusedNode]]
    trouble: NotRequired[str]


class MemberRelease(TypedDict):
    name: str
    release: str
    levels: tuple[int, int]
    is_linked: bool


class Upgrade(TypedDict):
    """The answer to GET and POST /upgrade: the state of a rolling upgrade."""

    level: int
    newest: int  # the highest level that a member in reach knows
    shards: int
    shards_done: int  # those at the level in force
    obstacles: list[str]
    waits_for_finalize: NotRequired[list[str]]  # features of the release of the node that answers
    next: str
    members: list[MemberRelease]


class Reload(TypedDict):
    """The answer to POST /reload. The first two fields are names of changed settings."""

    taken: list[str]
    needs_restart: list[str]
    warnings: list[str]


class _App(TypedDict):
    id: str
    key: str
    name: str
    source: str  # command, configuration or built-in
    enabled: bool


class TenantUsage(TypedDict, total=False):
    """Figures of the whole cluster. The counters begin when each process starts. Nodes of 0.9 send none of them."""

    published: int
    deliveries: int
    stored_bytes: dict[str, int]  # in "memory" and on "disk"
    refusals: dict[str, int]  # by reason


class AppSummary(_App, TenantUsage):
    connections: int  # in the whole cluster


class AppsAnswer(TypedDict):
    """The answer to GET /api/apps."""

    apps: list[AppSummary]
    outside: NotRequired[TenantUsage]  # of everything that belongs to no app
    uncounted: list[str]  # the nodes and gateways that gave no count


class AppSettings(_App):
    has_old_secret: bool
    secret_id: str  # changes whenever the secret does
    settings: dict[str, Any]  # all fields of [[app]] but the secrets
    http: str  # the URL of this node's port for browsers and backends
    streams: NotRequired[str]  # a stream's URL is this, a slash and its name


class AppAnswer(AppSettings):
    """The answer to GET /api/apps/ID."""

    connections: int
    uncounted: list[str]


class AppChange(AppSettings):
    """The answer to POST /api/apps and POST /api/apps/ID."""

    unconfirmed: list[str]  # the nodes and gateways that may not know the change yet
    secret: NotRequired[str]  # of a new app, and after a rotation


class AppRemoval(TypedDict):
    """The answer to POST /api/apps/ID/remove."""

    id: str
    unconfirmed: list[str]
