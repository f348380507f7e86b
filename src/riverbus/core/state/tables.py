"""Groups the replicated tables that a shard stores besides its keys and channels.

Commands reach the tables through `space.tables`, and each table is implemented in its own module. This module adds the
tables' memory to the store's total, and computes how much memory each table may use.

FLUSHALL does not clear the tables. snapshot/records.py writes them to snapshots.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.core.access.apps import AppTable
from riverbus.core.access.replicated import AclState
from riverbus.core.access.revocations import Revocations
from riverbus.core.model.known_scripts import ScriptTable
from riverbus.core.model.levels import APP_SHARES, SCALED_TABLES
from riverbus.core.model.membership import Membership
from riverbus.core.model.receipts import Receipt
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.store import Store
from riverbus.core.state.cursors import Cursors
from riverbus.core.state.hooks import HookQueue
from riverbus.core.state.idempotency.keys import PublishKeys
from riverbus.core.state.idempotency.sequences import Sequences
from riverbus.core.state.presence import PresenceState
from riverbus.core.state.web_offsets import WebOffsets
from riverbus.messages import MessageId


class PublishTables:
    """The tables that deduplicate publishes. They are the only ones that a draft has, too."""

    __slots__ = ("memory", "publish_keys", "sequences", "store")

    def __init__(self, store: BaseStore) -> None:
        self.store = store
        self.memory = 0  # what the store is charged for the tables
        self.publish_keys = PublishKeys()
        self.sequences = Sequences()

    def remember_publish(self, digest: bytes, id_: MessageId, time_ms: int) -> None:
        """Records the id that a publish with an idempotency key has got, and charges the store for that."""
        store = self.store
        growth = self.publish_keys.add(digest, id_, time_ms, store.epoch, store.window_ms_max)
        self.memory += growth  # `recount` would make a keyed publish a tenth slower
        store.charge(growth)

    def remember_run(self, producer: bytes, first: int, count: int, id_: MessageId, time_ms: int) -> None:
        """Records the first id of `count` messages that a producer has numbered, and charges the store for that."""
        store = self.store
        growth = self.sequences.add(producer, first, count, id_, time_ms, store.window_ms_max, store.epoch, store.level)
        self.memory += growth
        store.charge(growth)


class ShardTables(PublishTables):
    """All tables of a shard."""

    __slots__ = (
        "apps",
        "cursors",
        "hooks",
        "membership",
        "presence",
        "receipts",
        "revocations",
        "scripts",
        "settings",
        "users",
        "web_clients",
    )
    store: Store

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.cursors = Cursors()  # the offsets of durable subscribers
        self.presence = PresenceState()  # the members of presence channels
        self.hooks = HookQueue()  # events that wait to be posted to webhooks
        self.web_clients = WebOffsets()
        self.receipts: dict[bytes, Receipt] = {}  # by outbox

        # Only shard 0 uses these.
        self.users = AclState()
        self.revocations = Revocations()
        self.apps = AppTable()
        self.scripts = ScriptTable()
        self.settings: dict[bytes, bytes] = {}  # the settings of CONFIG SET
        self.membership: Membership | None = None  # once somebody has changed the members

    @property
    def presence_budget(self) -> int:
        """The memory that presence members may take. The fixed limits of presence.py may allow more."""
        return self.presence.budget(self.store.level, self.store.rules.shard_bytes_max, self.store.room)

    @property
    def is_presence_full(self) -> bool:
        return self.presence.is_full(self.store.level, self.presence_budget)

    def table_budget(self, part: int) -> int:
        """Returns the memory of a table that may take this part of the shard's. Its minimum may allow more."""
        return self.store.rules.shard_bytes_max // part if self.store.level >= SCALED_TABLES else 0

    @property
    def web_offsets_budget(self) -> int:
        """The memory that the offsets of web clients may take, as far as keys leave it free.

        The same holds for `hooks_budget`. From APP_SHARES on, what the shard has overdrawn lowers this budget.
        Otherwise it would grow with each offset in the reserve.
        """
        room = self.store.room if self.store.level >= APP_SHARES else max(0, self.store.room)
        return min(self.table_budget(limits.WEB_OFFSETS_PART), max(0, self.web_clients.memory + room))

    @property
    def hooks_budget(self) -> int:
        return min(self.table_budget(limits.HOOKS_PART), self.hooks.memory + max(0, self.store.room))

    def recount(self) -> None:
        """Charges the store for the tables. It must be called after one of them has changed."""
        held = self.publish_keys.memory + self.sequences.memory + self.cursors.memory + self.presence.memory
        held += self.hooks.memory + self.web_clients.memory
        held += self.users.size_bytes
        self.store.charge(held - self.memory)
        self.memory = held

    def invariants(self) -> None:
        before = self.memory
        self.recount()
        assert before == self.memory
        self.publish_keys.invariants()
        self.sequences.invariants()
        self.users.invariants()
        self.cursors.invariants()
        self.presence.invariants()
        self.hooks.invariants()
        self.web_clients.invariants()
