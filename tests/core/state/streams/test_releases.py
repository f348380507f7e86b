"""Consumer groups write the same log, and come to the same state, as in the release that had them in Python.

Nodes of both releases run side by side during an upgrade, and compare their running hashes.
"""

from __future__ import annotations

from random import Random
from unittest.mock import patch

import pytest
from xxhash import xxh3_64

from riverbus.core.model.rules import Rules
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.streams import deliveries
from riverbus.messages import ID_MAX, ID_MIN, PUBLISH, SEQ_MAX, XADD
from riverbus.wire.redis.encoders import Resp2Encoder
from riverbus.wire.redis.protocol import RedisProtocol
from tests.core.state.batches import BatchBuilder, results_in
from tests.core.state.shard import body


def some_command(dice: Random, machine: StateMachine, at_ms: int) -> str:
    there = [str(each.id) for each in machine.range(b"s", ID_MIN, ID_MAX)] or ["0-1"]
    at, count, consumer = dice.randrange(len(there)), dice.choice([1, 2, 7, 100, 600]), dice.choice("xyz")
    some = there[at :: dice.choice([1, 1, 2, -1])][:count]
    ids, read = " ".join(some), f"XREADGROUP GROUP g {consumer} COUNT {count}"
    usual = [f"{read} STREAMS s >", f"{read} STREAMS s s > {there[at]}", f"XACK s g {ids}", "XGROUP CREATE s g 0"]
    rare = [
        f"{read} NOACK STREAMS s >",
        f"{read} CLAIM {dice.choice([0, 30])} STREAMS s s > >",
        f"BUS.ACK s g {ids}",
        f"XNACK s g FAIL IDS {len(some)} {ids}",
        f"XCLAIM s g {consumer} 0 {ids} FORCE IDLE {dice.randrange(50)} JUSTID",
        f"XAUTOCLAIM s g {consumer} 20 {there[at]} COUNT {count}",
        f"XGROUP SETID s g {there[at]}",
        f"XGROUP DELCONSUMER s g {consumer}",
        f"XDEL s {there[at]}",
        "XTRIM s MAXLEN 900",
        f"XADD s {at_ms}-{SEQ_MAX - dice.randrange(3)} f v",
    ]
    return dice.choice(usual * 3 + rare)


def digest_of_life(seed: int) -> int:
    """Covers the entries, the replies, the running hash, and snapshots that are written meanwhile."""
    dice, digest, at_ms, writer = Random(seed), xxh3_64(), 2 ** (8 + seed % 40), None
    machine, protocol, encode = StateMachine(Rules()), RedisProtocol(), Resp2Encoder().encode
    protocol.authenticated = True
    with patch.object(deliveries, "READ_GROUP_BYTES_MAX", dice.choice([1, 100, 3000, 10**6, 10**6])):
        for index in range(1, 120):
            at_ms += dice.choice([0, 0, 1, 20])
            builder, kind = BatchBuilder(1), dice.choice([XADD, PUBLISH])
            payloads = [bytes(size) for size in dice.choices([0, 1, 100], k=dice.choice([1, 1, 1, 3, 150]))]
            builder.add_run(b"s", kind, list(map(body, payloads)) if kind == XADD else payloads)
            builder.add_write(*protocol.receive_data(encode(some_command(dice, machine, at_ms).split())))
            result = results_in(machine.apply(index, encode_entry(at_ms, [builder.finish(1)])))[1]
            digest.update(machine.running_hash + encode(result.reply))
            if index % 20 == 0:
                while writer is not None and (framed := writer.next_slice(10**5)) is not None:
                    digest.update(framed)
                writer = machine.begin_snapshot()
    machine.invariants()
    return digest.intdigest()


@pytest.mark.full
def test_the_state_is_that_of_the_release_whose_pending_entries_were_python() -> None:
    assert sum(map(digest_of_life, range(12))) == 100896021534728383730
