"""Proves cheaply that none of a transaction's writes can be rejected by a limit.

The proof succeeds for most transactions, and admission.py rehearses the rest. It relies on one number, `growth`, which
is an upper bound on the memory that the transaction adds. The same number bounds how much a string, a collection or a
producer table can grow. reply_bounds.py provides the corresponding proof for replies and work.

These bounds determine the result of a logged transaction, so changing them requires a new format version.
"""

from __future__ import annotations

from riverbus import commands, limits
from riverbus._native import size_of
from riverbus.commands import FACTS, Transaction, touched_by
from riverbus.core.model.levels import (
    COLLECTIONS,
    LASTING_PRODUCERS,
    STAMPS,
)
from riverbus.core.model.sizes import value_bytes_max
from riverbus.core.state import legacy
from riverbus.core.state.idempotency.keys import PRODUCER_COST
from riverbus.core.state.keys.key import ELEMENT_COST_MIN, CollectionKey, StreamKey, StringKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.pubsub import refuses_producer
from riverbus.messages import XADD

_WRITE_COST = 4096  # more than a write takes beside its value: a name, a key, a channel, a group or a producer
_ITEM_COST = 256  # the same for each field of a command, and for each item of a field
_MAKE_CONSUMERS = (commands.XAutoClaim, commands.XClaim, commands.XGroupCreateConsumer, commands.XReadGroup)
_LIMITED = frozenset(kind for kind, facts in FACTS.items() if facts.has_limit)
_EXPANDING = frozenset(kind for kind, facts in FACTS.items() if facts.is_expanding)


def needs_rehearsal(space: Keyspace, transaction: Transaction) -> bool:
    """True unless cheap bounds prove that no write of the transaction can be refused."""
    store = space.store
    is_disk_full = store.stored_bytes >= store.stored_max > 0
    if transaction.expected or is_disk_full:
        return True
    may_outgrow_arguments = not _EXPANDING.isdisjoint(map(type, transaction.commands))
    if may_outgrow_arguments:
        return True

    # A channel that becomes a stream can't be evicted any more, so its messages count as growth.
    converted: set[bytes] = set()
    if store.level < STAMPS:
        growth = sum([legacy.growth_at_level_6(space, command, converted) for command in transaction.commands])
    else:
        growth = size_of(transaction.commands, _ITEM_COST) + _WRITE_COST * len(transaction.commands)
        fits_with_all_channels = store.memory_bytes + growth <= store.memory_max
        if not fits_with_all_channels:
            for command in transaction.commands:
                may_make_stream = type(command) is not commands.Publish or command.kind == XADD
                if may_make_stream:
                    converted.update(FACTS[type(command)].keys_of(command))
    for channel in map(store.get, converted):
        if channel is not None and not channel.is_explicit:
            growth += channel.memory()
    may_exceed_memory = growth > 0 and store.explicit_bytes + growth > store.memory_max
    may_exceed_cap = store.accounts.has_caps and _may_exceed_cap(space, transaction, growth)
    if (may_exceed_memory or may_exceed_cap) and not transaction.ignores_memory:
        return True

    may_have_many_producers = store.key_bytes + growth >= PRODUCER_COST * limits.IDMP_PRODUCERS_MAX
    if (may_have_many_producers or space.tables.sequences.count) and _may_refuse_a_producer(space, transaction):
        return True

    has_limit = not _LIMITED.isdisjoint(map(type, transaction.commands))
    if has_limit and _is_near_a_limit(space, transaction, growth):
        return True
    may_be_full = store.key_bytes + growth >= ELEMENT_COST_MIN * limits.COLLECTION_ELEMENTS_MAX
    may_limit_collections = (has_limit or may_be_full) and store.level >= COLLECTIONS
    return may_limit_collections and _has_large_collection(space, transaction, growth, may_pop=has_limit)


def _may_exceed_cap(space: Keyspace, transaction: Transaction, growth: int) -> bool:
    """True if an app that the transaction writes to might exceed its `storage`. Its history may become streams."""
    names = {name for command in transaction.commands for name in touched_by(command)}
    accounts = [space.store.accounts.account_of(name, on_disk) for name in names for on_disk in (False, True)]
    return any(0 < account.cap < account.memory + account.disk + growth for account in accounts)


def _may_refuse_a_producer(space: Keyspace, transaction: Transaction) -> bool:
    """True if a run, or an XADD with IDMP, might find no room for its producer. Streams may be renamed on the way."""
    if space.level < LASTING_PRODUCERS:
        return False
    added = 0
    for command in transaction.commands:
        if type(command) is commands.PublishRun and refuses_producer(space, command.channel, command.producer):
            return True
        if type(command) is commands.XAdd and command.producer is not None:
            added += 1
    if not added:
        return False
    keys = map(space.find, {name for command in transaction.commands for name in touched_by(command)})
    most = max((len(key.producers.by_name) for key in keys if isinstance(key, StreamKey)), default=0)
    return most + added > limits.IDMP_PRODUCERS_MAX


def _has_large_collection(space: Keyspace, transaction: Transaction, growth: int, may_pop: bool) -> bool:
    """True if one of the transaction's collections might be too long to grow, or too large to be popped."""
    keys = map(space.find, {name for command in transaction.commands for name in touched_by(command)})
    stored = [key.items for key in keys if isinstance(key, CollectionKey)]
    length = max(map(len, stored), default=0) + growth // _ITEM_COST
    size = sum(items.size for items in stored) + growth
    is_too_much_to_pop = length > limits.PICKED_ELEMENTS_MAX or size > limits.POPPED_BYTES_MAX
    return length >= limits.COLLECTION_ELEMENTS_MAX or (may_pop and is_too_much_to_pop)


def _is_near_a_limit(space: Keyspace, transaction: Transaction, growth: int) -> bool:
    """True if the transaction might exceed the limit of a string's size, of groups, or of consumers.

    All keys count, since they may be renamed on the way.
    """
    keys = [space.find(name) for name in {name for command in transaction.commands for name in touched_by(command)}]
    streams = [key.groups for key in keys if isinstance(key, StreamKey)]
    joined = {command.group for command in transaction.commands if isinstance(command, _MAKE_CONSUMERS)}
    longest = max((key.size for key in keys if isinstance(key, StringKey)), default=0)
    consumers = max((len(groups[name].consumers) for groups in streams for name in groups.keys() & joined), default=0)
    new_groups = sum(
        isinstance(command, commands.XGroupCreate | commands.ChannelGroupCreate) for command in transaction.commands
    )
    string_may_overflow = longest + growth > value_bytes_max(space.level)
    groups_may_overflow = max(map(len, streams), default=0) + new_groups > limits.GROUPS_PER_STREAM_MAX
    consumers_may_overflow = consumers + len(transaction.commands) > limits.CONSUMERS_PER_GROUP_MAX
    return string_may_overflow or groups_may_overflow or consumers_may_overflow
