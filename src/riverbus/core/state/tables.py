"""Groups the replicated tables that a shard stores besides its keys and channels.

Commands reach the tables through `space.tables`, and each table is implemented in its own module. This module adds the
tables' memory to the store's total, and computes how much memory each table may use. table_shares.py explains
how tenants share a table.

FLUSHALL does not clear the tables. snapshot/records.py writes them to snapshots.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from riverbus import limits
from riverbus.commands import Hook
from riverbus.core.access.apps import AppTable
from riverbus.core.access.replicated import AclState
from riverbus.core.access.revocations import Revocations
from riverbus.core.loop.steps import Task
from riverbus.core.model.known_scripts import ScriptTable
from riverbus.core.model.levels import APP_SHARES, KEPT_KEYS, SCALED_TABLES, TENANTS
from riverbus.core.model.membership import Membership
from riverbus.core.model.receipts import Receipt
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.store import Store
from riverbus.core.state.cursors import Cursors
from riverbus.core.state.hooks import HookQueue
from riverbus.core.state.idempotency.kept_keys import KeptKey, KeptKeys
from riverbus.core.state.idempotency.keys import PUBLISH_KEY_COST, PublishKeys
from riverbus.core.state.idempotency.sequences import Sequences
from riverbus.core.state.presence import PresenceState
from riverbus.core.state.table_shares import NO_OWNERS, Handover, TableOwners, spare_in_table
from riverbus.core.state.web_offsets import WebOffsets
from riverbus.messages import MessageId

FORGOTTEN_PER_ENTRY = 2048  # idempotency keys, which takes about a millisecond


class PublishTables:
    """The tables that deduplicate publishes. They are the only ones that a draft has, too."""

    __slots__ = ("kept_keys", "publish_keys", "sequences", "store")

    def __init__(self, store: BaseStore) -> None:
        self.store = store
        self.publish_keys = PublishKeys()
        self.kept_keys = KeptKeys()
        self.sequences = Sequences()

    @property
    def memory(self) -> int:
        return self.store.table_bytes

    def find_publish(self, digest: bytes, time_ms: int, window_ms: int) -> MessageId | None:
        """Returns the ID of the publish that has used this idempotency key within the window, if any."""
        known = self.kept_keys.find(digest, time_ms, window_ms)
        if known is None and self.publish_keys.count:
            return self.publish_keys.find(digest, time_ms, window_ms)
        return known

    def remember_publish(self, channel: bytes, digest: bytes, id_: MessageId, time_ms: int, window_ms: int) -> None:
        """Records the id that a publish with an idempotency key has got, and charges the store for that."""
        store = self.store
        if store.level < KEPT_KEYS:
            growth = self.publish_keys.add(digest, id_, time_ms, store.epoch, store.window_ms_max)
        else:
            kept, before = self.kept_keys, self.kept_keys.count
            if before >= limits.PUBLISH_KEYS_MAX:
                kept.forget_due(time_ms, store.window_ms_max, 1)
            kept.add(KeptKey(digest, time_ms, *id_, store.accounts.tenants.owner_of(channel)), window_ms)
            growth = PUBLISH_KEY_COST * (kept.count - before)
        store.table_bytes += growth  # `recount` would make a keyed publish a tenth slower
        store.charge(growth)

    def remember_run(
        self, channel: bytes, producer: bytes, first: int, count: int, id_: MessageId, time_ms: int
    ) -> None:
        """Records the first id of `count` messages that a producer has numbered, and charges the store for that."""
        store = self.store
        growth = self.sequences.add(
            producer,
            first,
            count,
            id_,
            time_ms,
            store.window_ms_max,
            store.epoch,
            store.level,
            channel,
            store.accounts.tenants,
        )
        store.table_bytes += growth
        store.charge(growth)


class ShardTables(PublishTables):
    """All tables of a shard."""

    __slots__ = (
        "apps",
        "cursors",
        "hooks",
        "membership",
        "owners",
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
        self.owners = NO_OWNERS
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

    def shared_budget(self, part: int) -> int:
        """Returns the memory of a table from which shares are computed, however little the keys leave free."""
        return self.table_budget(part) if self.store.level >= TENANTS else 0

    @property
    def shared_presence_budget(self) -> int:
        store = self.store
        return (
            self.presence.budget(store.level, store.rules.shard_bytes_max, UNLIMITED) if store.level >= TENANTS else 0
        )

    def queue_hooks(self, hooks: Iterable[Hook], label: bytes) -> None:
        self.hooks.add(hooks, self.hooks_budget, self.store.level, label, self.shared_budget(limits.HOOKS_PART))

    def has_room_for_keys(self, count: int) -> bool:
        """True if the shard can keep `count` more idempotency keys, whichever tenants they have."""
        store, kept = self.store, self.kept_keys
        if kept.count + count <= limits.PUBLISH_KEYS_MAX or store.level < KEPT_KEYS:
            return True
        return PUBLISH_KEY_COST * count <= min(self.table_budget(limits.PUBLISH_KEYS_PART) - kept.memory, store.room)

    def without_share_of_keys(self, counts: Mapping[str, int], time_ms: int) -> str | None:
        """Returns a tenant that may not add its number of new idempotency keys to the full table, if there is one.

        A single key can also replace an expired key of its own tenant.
        """
        kept, tenants = self.kept_keys, self.store.accounts.tenants
        due = kept.first_due(time_ms, self.store.window_ms_max)
        if due is not None and sum(counts.values()) == 1 and (due.app in counts or tenants.count == 1):
            return None
        capacity = max(limits.PUBLISH_KEYS_MAX, self.table_budget(limits.PUBLISH_KEYS_PART) // PUBLISH_KEY_COST)
        for app, count in counts.items():
            if count > spare_in_table(kept.held.get(app, 0), kept.count, capacity, tenants):
                return app
        return None

    def forget_keys(self, time_ms: int) -> None:
        """Ends an entry: frees a bounded number of the idempotency keys whose window has ended."""
        before = self.kept_keys.count + self.publish_keys.count
        self.kept_keys.forget_due(time_ms, self.store.window_ms_max, FORGOTTEN_PER_ENTRY)
        if self.publish_keys.count:
            self.publish_keys.drop_expired(time_ms - self.store.window_ms_max)
        if freed := PUBLISH_KEY_COST * (before - self.kept_keys.count - self.publish_keys.count):
            self.store.table_bytes -= freed
            self.store.charge(-freed)

    def memory_of(self, app_id: str) -> int:
        """Returns the memory of an app's idempotency keys, presence members, webhook events and resume positions."""
        others = self.presence.memory_of(app_id) + self.hooks.memory_of(app_id) + self.web_clients.memory_of(app_id)
        return PUBLISH_KEY_COST * self.kept_keys.held.get(app_id, 0) + others

    def on_tenants(self) -> Task[None]:
        """Charges the rows of the tables to their new owners, after the shard's tenants have changed.

        Idempotency keys and producers stay with their tenants until they expire. A revocation has its app's ID.
        """
        handover = Handover(self.owners, TableOwners(self.store.accounts.tenants))
        for table in (self.cursors, self.presence, self.hooks, self.web_clients):
            yield from table.hand_over(handover)
        self.owners = handover.after

    def recount(self) -> None:
        """Charges the store for the tables. It must be called after one of them has changed."""
        held = self.publish_keys.memory + self.sequences.memory + self.cursors.memory + self.presence.memory
        held += self.kept_keys.memory + self.hooks.memory + self.web_clients.memory
        held += self.users.size_bytes
        self.store.charge(held - self.store.table_bytes)
        self.store.table_bytes = held

    def invariants(self) -> None:
        before = self.memory
        self.recount()
        assert before == self.memory
        assert self.owners.tenants.slots == self.store.accounts.tenants.slots
        self.publish_keys.invariants()
        self.kept_keys.invariants()
        self.sequences.invariants()
        self.users.invariants()
        self.cursors.invariants()
        self.presence.invariants()
        self.hooks.invariants()
        self.web_clients.invariants()
