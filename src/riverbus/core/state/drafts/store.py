"""Stores a draft's copies of channels, which are not part of any of the shard's heaps, its catalog or its snapshots."""

from __future__ import annotations

from riverbus._native import Archive, Channel
from riverbus.commands import APART_PREFIX
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state.accounts import NO_ACCOUNTS, StoredBytes
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.channel import last_id_without_key
from riverbus.core.state.channels.store import Store
from riverbus.core.state.channels.windows import Window
from riverbus.messages import MessageId

COPY_EPOCH = -1  # no shard has it, so whatever a copy shares with its original is copied before it changes


class DraftStore(BaseStore):
    """Holds copies of channels. It asks the store that a name was borrowed from for its rule and its past."""

    accounts = NO_ACCOUNTS

    def __init__(self, real: Store) -> None:
        super().__init__(real.volume, [{}], real.restore_gaps)
        self.sources: dict[bytes, Store] = {}  # by borrowed name
        self.epoch = COPY_EPOCH
        self.applies_rules = False
        self.memory_max = UNLIMITED
        self.level = real.level
        self.clock = real.clock
        self.window_ms_max = real.window_ms_max
        self.archive = real.catalog.archive
        self._real = real
        self.stored_max = UNLIMITED if real.stored_max else 0  # 0 means that nothing is kept on disk

    def take_limits(self) -> None:
        """Leaves further writes as much memory and disk space as the shard has, and as each of its tenants has."""
        real = self._real
        self.memory_max, self.explicit_bytes = real.memory_max, real.explicit_bytes
        self.stored_max, self.stored_bytes = real.stored_max, real.stored_bytes
        self.table_bytes = real.table_bytes
        self.accounts = real.accounts
        self.ledger.has_caps = real.accounts.has_caps

    @property
    def growth(self) -> StoredBytes:
        """The growth since `take_limits`. All of it counts for each tenant, because a draft keeps no accounts."""
        return StoredBytes(self.explicit_bytes - self._real.explicit_bytes, self.stored_bytes - self._real.stored_bytes)

    @property
    def memory_budget(self) -> int:
        return self._real.memory_budget

    def window_for(self, name: bytes) -> Window:
        return self.sources[name].window_for(name)

    def last_id(self, name: bytes, time_ms: int) -> MessageId:
        copy = self.get(name)
        if copy is None:
            return self.sources[name].last_id(name, time_ms)
        return last_id_without_key(copy, time_ms) if self.is_deleted(copy) else copy.last_id

    def dropped_id(self, log_name: bytes) -> MessageId:
        return self.sources[log_name.removeprefix(APART_PREFIX)].dropped_id(log_name)

    def create(self, name: bytes, time_ms: int, on_disk: bool = False) -> Channel:
        window = self.window_for(name)
        last = self.sources[name].last_id(name, time_ms)
        channel = self.partitions[0].setdefault(name, Channel(time_ms, name, window, window, COPY_EPOCH, last))
        return self.to_disk(channel) if on_disk else channel

    @property
    def disk_archive(self) -> Archive:
        return self.archive

    def to_disk(self, old: Channel) -> Channel:
        old.set_archive(self.archive)
        old.wipes = self.wipes
        old.home = None
        self.stored_bytes += old.stored()
        return old

    def to_memory(self, channel: Channel) -> None:
        self.stored_bytes -= channel.stored()
        channel.set_archive(None)

    def disk_cut_ms(self, name: bytes, time_ms: int) -> int:
        return self.sources[name].disk_cut_ms(name, time_ms)

    def on_freed(self, hidden: Channel) -> None:
        """Does nothing, because a draft has no catalog to update."""

    def enqueue(self, channel: Channel, window: Window) -> None:
        """Does nothing, because the windows are the shard's, and must not get copies."""

    def requeue(self, channel: Channel) -> None:
        """Does nothing, because a copy is in no heap."""

    def preserve(self, channel: Channel) -> None:
        """Does nothing, because a copy is in no snapshot."""

    def forget_messages(self) -> None:
        self.wipes += 1
        for channel in self.partitions[0].values():
            channel.rule = Window(channel.rule.rule, 0)
            channel.rule.is_retired = True
            channel.rule.cut_ms = UNLIMITED
