"""An idempotency key is kept for its whole window. A shard that has no room for a new key refuses the publish."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from riverbus import commands as c
from riverbus import limits
from riverbus.core.model.levels import KEPT_KEYS, LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.model.shortages import TOO_MANY_KEYS
from riverbus.core.state.backup import slices_of
from riverbus.core.state.idempotency.kept_keys import CHUNK_KEYS, KeptKey, KeptKeys
from riverbus.core.state.idempotency.keys import PUBLISH_KEY_COST
from tests.core.state.shard import FOREVER, Shard
from tests.core.state.test_lasting_producers import restart, write_each

WINDOW_MS = limits.PUBLISH_KEYS_MS
FITTING = 600


def keyed(number: int, channel: bytes = b"c") -> c.PublishOnce:
    return c.PublishOnce(channel, 0, b"m", b"%d" % number)


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch) -> Shard:
    monkeypatch.setattr(limits, "PUBLISH_KEYS_MAX", 10)
    shard = Shard(replace(FOREVER, shard_bytes_max=FITTING * PUBLISH_KEY_COST * limits.PUBLISH_KEYS_PART))
    write_each(shard, keyed, FITTING)
    return shard


@pytest.mark.full
def test_a_retry_after_135_000_other_keys_is_not_published_again() -> None:
    shard = Shard(Rules())
    first = shard.do(keyed(-1))
    for start in range(0, 135_000, 27_000):
        write_each(shard, lambda number, start=start: keyed(start + number), 27_000)
    assert shard.machine.keyspace.tables.kept_keys.count == 135_001
    assert shard.do(keyed(-1)) == first
    assert shard.last.runs == []


def test_a_full_table_refuses_new_keys_and_answers_retries(full: Shard) -> None:
    restart(full)
    assert full.do(keyed(FITTING)) == TOO_MANY_KEYS.text
    assert full.do(keyed(0)) == b"%d-0" % full.at_ms
    assert full.machine.length(b"c") == FITTING
    full.at_ms += WINDOW_MS
    assert full.do(keyed(FITTING)) == b"%d-0" % full.at_ms


def test_a_transaction_is_refused_as_a_whole_unless_its_keys_are_known(full: Shard) -> None:
    assert full.do(c.Transaction((), (c.SetString(b"k", b"v"), keyed(FITTING)))) == TOO_MANY_KEYS.text
    assert full.ask(c.GetString(b"k")) is None
    assert full.do(c.Transaction((), (c.SetString(b"k", b"v"), keyed(0)))) == ["OK", b"%d-0" % full.at_ms]


def test_an_idle_shard_frees_the_memory_of_expired_keys(full: Shard) -> None:
    assert full.machine.next_expiry_ms == full.at_ms + WINDOW_MS
    full.tick(WINDOW_MS - 1)
    assert full.machine.keyspace.tables.memory == FITTING * PUBLISH_KEY_COST
    full.tick(1)
    assert full.machine.keyspace.tables.memory == 0


def test_a_snapshot_has_the_keys_of_the_moment_when_it_began(full: Shard) -> None:
    first_ms, slices = full.at_ms, iter(slices_of(full.machine))
    head = next(slices)
    full.tick(WINDOW_MS)
    full.do(keyed(FITTING))
    restart(full, [head, *slices])
    full.at_ms = first_ms
    assert full.machine.keyspace.tables.kept_keys.count == FITTING
    assert full.do(keyed(FITTING - 1)) == b"%d-%d" % (first_ms, FITTING - 1)


def test_keys_from_before_the_upgrade_hold_until_their_window_ends() -> None:
    shard = Shard(level=KEPT_KEYS - 1)
    first = shard.do(keyed(0))
    shard.machine.store.level = LEVEL
    shard.tick(WINDOW_MS - 1)
    assert shard.do(keyed(0)) == first
    shard.tick(1)
    assert shard.machine.keyspace.tables.memory == 0


def test_a_long_window_keeps_only_its_own_keys_and_a_reused_key_outlives_its_first_use() -> None:
    table = KeptKeys()
    table.add(KeptKey(b"long", 0, 0, 0), 10_000)
    for number in range(CHUNK_KEYS + 1):
        table.add(KeptKey(b"%d" % number, 0, 0, number), 1000)
    table.add(KeptKey(b"0", 1000, 1000, 0), 1000)
    table.forget_due(1000, 10_000, 10 * CHUNK_KEYS)
    table.invariants()
    assert table.count == 2
    assert (table.find(b"long", 1000, 10_000), table.find(b"0", 1000, 1000)) == ((0, 0), (1000, 0))
