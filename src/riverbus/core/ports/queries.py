"""The internal queries that sessions pass to `Backend.query` to inspect a shard, in addition to read commands.

Sessions have no direct access to a state machine, so queries and answers are plain data. core/local/state.py answers
the queries. An answer is read-only, and is valid only until the shard applies its next entry.

A query that names a key or a channel may need the disk. See loop/cold_reads.py for how to run such a query.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Generic, NamedTuple, TypeVar

from msgspec import Struct

from riverbus.commands import Command, Hook
from riverbus.core.model.presence import Present, WebOffset
from riverbus.core.model.rules import Rules
from riverbus.core.model.slots import Position
from riverbus.limits import STREAM_PAGE_BYTES, TABLE_ROWS_PER_STEP
from riverbus.messages import MessageId, Reply
from riverbus.messages.http_streams import Start, StreamPage

Answer = TypeVar("Answer")


class Query(Struct, Generic[Answer]):
    """A question about the state of a shard. The parameter is the type of the answer."""


class AppliedIndex(Query[int]):
    """The index of the last entry that was applied."""


class AppliedTime(Query[int]):
    """The time of the last entry that was applied, in milliseconds."""


class LongRead(Query[Reply]):
    """A command whose reply may take several turns. The answer is then a task that returns it (loop/steps.py)."""

    command: Command


class LookUp(Query[object]):
    """Brings all records that a name may stand for into memory. They stay while the answer is referred to."""

    key: bytes


class KeyVersion(Query[int]):
    """Asks for a key's version, which WATCH notes to detect a change."""

    key: bytes


class KeyHasChanged(Query[bool]):
    """Has the key changed, come or gone since `KeyVersion` gave this version?"""

    key: bytes
    version: int


class StoredKey(NamedTuple):
    type: str
    length: int  # 0 unless it is a collection
    expire_ms: int | None


class KeySummary(Query[StoredKey | None]):
    """Asks for a key's type, length and expiry at the time of the last entry.

    The node's clock may be ahead, and hide a key that a write still finds.
    """

    key: bytes
    skips_disk: bool = False  # only streams can be on disk


class StreamLastId(Query[MessageId]):
    key: bytes


class UnreadEntries(Query[int | None]):
    """Estimates how many entries a group has yet to read. It is 0 only if there are none, and None if unknown."""

    key: bytes
    group: bytes


class ReadStream(Query[StreamPage]):
    """The entries after an offset, at least one if there is one, and the stream's facts. It renews no TTL.

    Replicas may cut the same entries into different pages and runs.
    """

    key: bytes
    after: Start
    incarnation: int | None = None  # of an earlier page: any other stream of this name is "gone"
    bytes_max: int = STREAM_PAGE_BYTES


class LeaseHolders(Query[tuple[int, Mapping[bytes, bytes]]]):
    """The index of a lease's last news, and the ids of its writers by the keys of their streams."""

    lease: bytes


class KeyCount(Query[int]):
    database: int


class LatestRules(Query[Rules]):
    """Asks for the channel rules that were set last.

    These may still wait until all channels have moved to the rules in force.
    """


class CursorCount(Query[int]):
    """How many cursors a durable name has."""

    owner: tuple[bytes, bytes]


class ResumePosition(Query[WebOffset | None]):
    name: bytes


class PresenceMembers(Query[Mapping[bytes, Present]]):
    """The members of a presence channel by id, in the order in which they joined."""

    channel: bytes


class IsPresenceFull(Query[bool]):
    """Does the shard have as many members as it may?"""


class LoggedCounts(Query[Mapping[bytes, int]]):
    """The last logged count of each channel whose app has a webhook for it."""


class CountedChannels(Query[list[bytes]]):
    """The channels of `LoggedCounts` in a range of ranks."""

    start: int
    stop: int


class QueuedHooks(Query[tuple[list[tuple[int, Hook]], int]]):
    """The first waiting webhook events with numbers above `after`, and how many the queue has ever dropped."""

    after: int
    most: int = TABLE_ROWS_PER_STEP


class HooksByNumber(Query[list[tuple[int, Hook]]]):
    """Those of the webhook events with these ascending numbers that are still waiting."""

    numbers: list[int]


class HookProgress(Query[dict[int, dict[int, bool]]]):
    """For those of these webhook events that have any progress: which webhooks have finished with the event."""

    numbers: list[int]


class HookQueueFacts(NamedTuple):
    level: int
    now_ms: int  # on the clock of `Hook.queued_ms`
    first_report_ms: int | None  # the time of the events that have none of their own
    outages: dict[int, int]  # `HooksProgress.outages`


class AboutHookQueue(Query[HookQueueFacts]): ...


class EvictedHooks(Query[list[tuple[int, bytes]]]):
    """The numbers and channels of the last `count` webhook events that made room for newer ones."""

    count: int


class SubscriberLag(Query[tuple[float, float | None] | None]):
    """How many seconds a subscriber is behind, and in how many it loses messages, if ever. None: it is not behind."""

    channel: bytes
    after: MessageId


class Changes(NamedTuple):
    last_ids: list[tuple[bytes, MessageId]]
    scanned: int  # about the work, as a number of channels in memory
    end: Position
    forgotten_until: MessageId  # channels whose names the shard has forgotten had no id above this


class ChangedChannels(Query[Changes]):
    """The channels with messages after an id, in one page of a scan. Some may not match the pattern."""

    start: Position
    after: MessageId
    pattern: bytes
    count: int  # about how many channels to examine
