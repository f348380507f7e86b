"""What keyspace commands cost to apply: consumer groups, XADD with options, XDEL, strings; memory of pending entries.

One shard's state machine alone, no network, no consensus: entries are made before the clock starts. "apply" is what
every replica does; "reply" adds what the node does that answers. Run: python -m benchmarks.micro_keyspace
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from benchmarks.memory import resident_bytes
from riverbus.commands import Publish, SetString, Trim, XAck, XAdd, XDel, XGroupCreate, XReadGroup
from riverbus.commands.fields import encode_fields
from riverbus.core.model.rules import UNLIMITED, Rules
from riverbus.core.state.entries import encode_batch, encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.replies import Deferred
from riverbus.messages import ID_MAX, ID_MIN, Kind

MESSAGES = 100_000
PER_ENTRY = 50  # commands that share an entry
BODY = encode_fields([b"field", b"x" * 100])
KEY, GROUP = b"stream", b"group"


def new_bus() -> StateMachine:
    return StateMachine(Rules(shard_bytes_max=UNLIMITED))


def entries_of(machine: StateMachine, nouns: Sequence[AnyCommand], per_entry: int = PER_ENTRY) -> list[bytes]:
    found: list[bytes] = []
    for at in range(0, len(nouns), per_entry):
        batch = encode_batch(1, 1, nouns[at : at + per_entry])
        found.append(encode_entry(machine.time_ms + 1 + len(found), [batch]))
    return found


def seconds(machine: StateMachine, entries: Sequence[bytes], with_replies: bool = False) -> float:
    begin = time.process_time()
    for entry in entries:
        applied = machine.apply(machine.applied_index + 1, entry)
        if with_replies:
            _ = [outcome.render() for outcome in applied.results[0].outcomes if isinstance(outcome, Deferred)]
    return time.process_time() - begin


def fill(machine: StateMachine, run: int) -> None:
    for at in range(MESSAGES // run):
        batch = encode_batch(1, 1, [Publish(KEY, Kind.XADD, [BODY] * run)])
        machine.apply(machine.applied_index + 1, encode_entry(machine.time_ms + (at % 2), [batch]))


def show(what: str, count: int, took: float) -> None:
    print(f"{what:<52} {count / took:>12,.0f} /s")


def groups(run: int) -> None:
    """All messages handed out by 100, and acknowledged by 100."""
    for with_replies in (False, True):
        machine = new_bus()
        fill(machine, run)
        seconds(machine, entries_of(machine, [XGroupCreate(KEY, GROUP, ID_MIN)]))
        reads = entries_of(machine, [XReadGroup(GROUP, b"consumer", (KEY,), (None,), 100)] * (MESSAGES // 100), 1)
        read_s = seconds(machine, reads, with_replies)
        ids = [message.id for message in machine.range(KEY, ID_MIN, ID_MAX)]
        acks = entries_of(machine, [XAck(KEY, GROUP, tuple(ids[at : at + 100])) for at in range(0, MESSAGES, 100)], 1)
        ack_s = seconds(machine, acks, with_replies)
        kind = f"runs of {run}, {'reply' if with_replies else 'apply'}"
        show(f"XREADGROUP COUNT 100 ({kind})", MESSAGES, read_s)
        show(f"XACK of 100 ({kind})", MESSAGES, ack_s)
        show(f"both ({kind})", MESSAGES, read_s + ack_s)


def memory() -> None:
    machine = new_bus()
    fill(machine, 100)
    seconds(machine, entries_of(machine, [XGroupCreate(KEY, GROUP, ID_MIN)]))
    reads = entries_of(machine, [XReadGroup(GROUP, b"consumer", (KEY,), (None,), 100)] * (MESSAGES // 100), 1)
    accounted = machine.store.memory_bytes
    resident = resident_bytes()
    seconds(machine, reads)
    taken = resident_bytes() - resident
    print(f"{'a pending entry takes':<52} {taken / MESSAGES:>12.1f} bytes", end="")
    print(f" ({(machine.store.memory_bytes - accounted) / MESSAGES:.1f} accounted)")


def others() -> None:
    machine = new_bus()
    show("XADD with options (apply)", 20_000, seconds(machine, entries_of(machine, [XAdd(KEY, BODY)] * 20_000)))
    trimmed = [XAdd(KEY, BODY, trim=Trim(maxlen=1000, is_approximate=True))] * 20_000
    show("XADD MAXLEN ~ 1000 (apply)", 20_000, seconds(machine, entries_of(machine, trimmed)))
    keyed = [XAdd(KEY, BODY, producer=b"p", idempotent_id=b"%d" % at) for at in range(20_000)]
    show("XADD IDMP (apply)", 20_000, seconds(machine, entries_of(machine, keyed)))
    ids = [message.id for message in machine.range(KEY, ID_MIN, ID_MAX)]
    show(
        "XDEL from the middle (apply)",
        5_000,
        seconds(machine, entries_of(machine, [XDel(KEY, (i,)) for i in ids[5000:10_000]])),
    )
    show(
        "XDEL from the front (apply)",
        5_000,
        seconds(machine, entries_of(machine, [XDel(KEY, (i,)) for i in ids[:5_000]])),
    )
    strings = [SetString(b"key:%d" % (at % 1000), b"x" * 50, 60_000) for at in range(20_000)]
    show("SET PX (apply)", 20_000, seconds(machine, entries_of(machine, strings)))


def main() -> None:
    memory()  # first, while the process has no freed memory to reuse
    for run in (1, 50):
        groups(run)
    others()


if __name__ == "__main__":
    main()
