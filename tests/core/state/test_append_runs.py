"""Appending runs gives the state that earlier releases gave."""

from __future__ import annotations

from random import Random

from xxhash import xxh3_64

from riverbus.commands import Del, RuleSet, XAdd
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.messages import SEQ_MAX, MessageId
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import body

NAMES = [b"a", b"b", b"", b"long" * 50]


def some_entry(dice: Random, at_ms: int) -> bytes:
    builder = BatchBuilder(1)
    for _ in range(dice.randint(1, 8)):
        sizes = dice.choices([0, 1, 100, 700, 5000], [3, 3, 9, 2, 1], k=dice.choice([1, 1, 1, 3, 30]))
        builder.add_run(dice.choice(NAMES), dice.choice([0, 1]), [dice.randbytes(size) for size in sizes])
        if dice.random() < 0.02:
            builder.add_write(XAdd(b"a", body(b"x"), MessageId(at_ms, SEQ_MAX - dice.randint(0, 3))))
            builder.add_write(dice.choice([Del((b"a",)), RuleSet(b"[ab]", dice.randint(1, 40))]))
    return encode_entry(at_ms, [builder.finish(1)])


def digest_of_life(seed: int) -> int:
    """Covers the running hash, what was dropped and why, and snapshots that are written meanwhile."""
    dice, digest, at_ms, writer = Random(seed), xxh3_64(), 1000, None
    count, size = dice.choice([0, 1, 5, 40, 300]), dice.choice([10, 3000, 50_000, 10**9])
    rule = ChannelRule(count=count, bytes=size, age_ms=dice.choice([30, 10**7]))
    machine = StateMachine(Rules(default=rule, shard_bytes_max=dice.choice([30_000, 10**9])))
    for index in range(1, 150):
        at_ms += dice.choice([0, 0, 1, 20])
        machine.apply(index, some_entry(dice, at_ms))
        digest.update(b"%b %d %d" % (machine.running_hash, machine.store.cut.count, machine.store.cut.bytes))
        if index % 20 == 0:
            while writer is not None and (framed := writer.next_slice(10**5)) is not None:
                digest.update(framed)
            writer = machine.begin_snapshot()
    machine.invariants()
    return digest.intdigest()


def test_the_state_is_that_of_the_release_whose_channels_were_python() -> None:
    assert sum(map(digest_of_life, range(30))) == 250254069270465234047
