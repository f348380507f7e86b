"""Commands that travel as a batch have the replies, deliveries and counts that they have one by one."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from random import Random
from unittest.mock import patch

import pytest

from riverbus.core.consensus.replica import Replica
from riverbus.core.engine import Engine
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.sessions.pipeline import Pipeline
from riverbus.core.sessions.transaction import QueuedTransaction
from riverbus.core.turn.host import ReplicaHost
from riverbus.limits import APPLIED_PER_TURN, BATCH_COMMANDS_MAX, COMMANDS_PER_TURN, PUBLISH_RUN_BYTES_MAX
from riverbus.sim.clients import command
from riverbus.sim.ports import OpenAccess
from riverbus.sim.scenario import Story
from riverbus.wire.redis.table import command_of
from tests.core.fakes import CATEGORIES
from tests.core.seeds import seeds

SETUP = (
    "cluster nodes=3",
    "ann @2",
    "bob @2",
    "sue @2",
    "sue: SUBSCRIBE a b quick1 gone",
    "sue: PSUBSCRIBE [aq]*",
    "ann: SET text value",
    "ann: XADD spent 18446744073709551615-18446744073709551615 f v",
)
RULES = (
    "ann: BUS.RULE SET quick* DURABILITY memory",
    "ann: BUS.RULE SET gone DURABILITY none",
    "ann: BUS.RULE SET tiny PAYLOAD 1",
)
RIGHTS = ("ann: ACL SETUSER default resetchannels &[abqgst]* &[aq]*",)
KEY_RIGHTS = (*RIGHTS, "ann: ACL SETUSER default resetkeys ~[abqst]*")
PLAIN, QUICK, ODD = ["a", "b", "c"], ["quick1", "quick2"], ["text", "spent", "tiny", "quick1", "a"]
FORMS = ["PUBLISH {} m{}", "PUBLISH {} m{}", "SPUBLISH {} m{}", "BUS.PUBLISH {} m{}", "XADD {} * f m{}"]
TRIMS = ["MAXLEN 3", "MAXLEN ~ 2", "MAXLEN ~ 0 LIMIT 3", "MAXLEN 0", "MINID 1", "NOMKSTREAM MAXLEN 3", "ACKED MAXLEN 1"]
CAPPED = "XADD {} MAXLEN 5 * f m{}"
NUMBERED = "BUS.PUBLISHRUN {0} producer {1} m{1}"
WITHOUT_SEQUENCES = patch.object(Pipeline, "may_mix", lambda _: False)
IMPATIENT = f"{SETUP[0]} wait=0.8"


def say(story: Story, text: str) -> list[str]:
    """Like `Story.carry_out`, but a pipeline arrives in one piece."""
    if " ; " not in text:
        return story.carry_out(text)
    name, pipeline = text.split(": ")
    connection = story._actor(name).connection
    assert connection is not None
    connection.send(b"".join(command(*each.encode().split()) for each in pipeline.split(" ; ")))
    story.carry_out("wait 1.5")
    return story.carry_out(f"{name}?")


def outcome_of(lines: Sequence[str], cluster: str) -> list[object]:
    """What the clients see, without times, and what their node counts and remembers."""
    story = Story()
    said = [line for text in (cluster, *SETUP[1:], *lines, "wait 1", "sue?") for line in say(story, text)]
    story.end()
    assert not any("syntax" in line or "unknown" in line for line in said)
    engine = story.world.nodes[1].engine
    assert engine is not None
    registry, counters = engine.registry, engine.registry.counters
    registry.invariants()
    engine.invariants()
    assert not any(session.writes_in_flight or session.reads_in_flight for session in registry.by_id.values())
    assert not engine.shards[0].route.pending_bytes
    askers = [
        sent and sent[1]
        for name in (*PLAIN, *QUICK)
        for page in registry.journal.pages[0]
        for run in page.runs_of(hash(name.encode()))
        for sent in (page.sent_of(run, run.first.plus(at)) for at in range(run.length))
    ]
    return [
        *(re.sub(r"\d+\.\d+-\d+", "id", line) for line in said if not line.startswith(("(after", "(nothing)"))),
        (counters.published_messages, counters.error_replies, counters.commands, counters.failed, counters.dropped),
        [(session.published, session.published_bytes) for session in registry.by_id.values()],
        sorted((each.by, each.names) for each in registry.journal.refusals),
        askers,
    ]


def compare(*lines: str, cluster: str = SETUP[0], least: int = 1) -> list[object]:
    """`least`: so many commands must have been in batches."""
    with (
        patch("riverbus.limits.BATCH_COMMANDS_MAX", 1),
        patch.object(QueuedTransaction, "queue_writes", return_value=0),
        WITHOUT_SEQUENCES,
    ):
        expected = outcome_of(lines, cluster)
    with patch.object(Engine, "submit", autospec=True, side_effect=Engine.submit) as submitted, WITHOUT_SEQUENCES:
        assert outcome_of(lines, cluster) == expected
    writes = [call.args[1] for call in submitted.mock_calls]
    sizes = [len(getattr(write.commands[0], "commands", write.commands)) for write in writes]
    assert sum(size for size in sizes if size > 1) >= least
    assert max(sizes) <= BATCH_COMMANDS_MAX
    assert all(write.size <= PUBLISH_RUN_BYTES_MAX for write in writes if len(write.commands) > 1)
    return expected


def in_turn(names: Sequence[str], count: int, form: str = FORMS[0]) -> str:
    return " ; ".join(form.format(names[at % len(names)], at) for at in range(count))


@pytest.mark.sampled
@pytest.mark.parametrize("setup", [(), RULES, RIGHTS], ids=["plain", "rules", "rights"])
@pytest.mark.parametrize("seed", seeds(8))
def test_any_pipeline(seed: int, setup: Sequence[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OpenAccess, "categories", lambda _: CATEGORIES)
    dice, lines = Random(seed), []
    for client in ("ann", "bob", "ann"):
        commands = [in_turn(QUICK, 4)]
        for _ in range(5):
            form, names = dice.choice(FORMS), dice.choice([PLAIN, QUICK, PLAIN + ODD])
            commands += [form.format(dice.choice(names), at) for at in range(dice.randint(1, 20))]
            commands += dice.choice([[], [], ["PING"], ["INCR n"]])
        lines.append(f"{client}: " + " ; ".join([*commands, "XLEN a", "XLEN quick2"]))
    assert ("NOPERM" in str(compare(*setup, *lines))) == (setup is RIGHTS)


def test_each_publish_gets_its_own_ids() -> None:
    story = Story()
    for line in SETUP:
        say(story, line)
    ids = say(story, "ann: " + " ; ".join(f"BUS.PUBLISH {name} m{at}" for at, name in enumerate("aabcabb")))
    for at, (name, id_) in enumerate(zip("aabcabb", ids, strict=True)):
        assert f"[{id_}, [message, m{at}]]" in say(story, f"ann: XRANGE {name} - +")[0]


def test_a_publish_of_durability_none_keeps_its_place_among_others() -> None:
    compare(*RULES, f"ann: {in_turn([*PLAIN, *PLAIN, 'gone'], 14)} ; XLEN gone")


@pytest.mark.sampled
@pytest.mark.parametrize("form", [FORMS[0], CAPPED, NUMBERED])
def test_a_pipeline_that_is_longer_than_the_shard_has_room_for(form: str) -> None:
    compare(f"ann: {in_turn('xyz', COMMANDS_PER_TURN + 500, form)} ; XLEN x", least=COMMANDS_PER_TURN)


@pytest.mark.sampled
@pytest.mark.parametrize("form", [FORMS[0], CAPPED])
@pytest.mark.parametrize(
    "frame",
    [
        "XLEN a ; {}",
        "SELECT 1 ; {} ; XLEN a ; SELECT 0",
        "MULTI ; {} ; EXEC",
        "SELECT 1 ; MULTI ; {} ; EXEC ; XLEN a ; SELECT 0",
        "HELLO 3 ; SUBSCRIBE b ; MULTI ; {} ; EXEC",
    ],
)
def test_where_else_commands_are_a_batch(frame: str, form: str) -> None:
    compare(f"ann: {frame.format(in_turn(PLAIN, 70, form))} ; XRANGE a - +", least=70)


@pytest.mark.sampled
@pytest.mark.parametrize("form", [FORMS[0], CAPPED, NUMBERED])
@pytest.mark.parametrize(
    "frame",
    [
        "MULTI ; {} ; DISCARD",
        "MULTI ; {0} ; GET ; {0} ; EXEC",
        "MULTI ; {0} ; {0} ; {0} ; {0} ; EXEC",
        "MULTI ; {0} ; XLEN a ; SELECT 2 ; {0} ; EXEC",
        "MULTI ; INCR n ; {} ; PING ; EXEC",
        "WATCH n ; INCR n ; MULTI ; {} ; EXEC",
        "CLIENT REPLY OFF ; {0} ; MULTI ; {0} ; EXEC ; CLIENT REPLY ON",
        "CLIENT REPLY SKIP ; {}",
        "SUBSCRIBE z ; {} ; UNSUBSCRIBE",
    ],
)
def test_the_state_of_the_connection_holds_for_each(frame: str, form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("riverbus.limits.TRANSACTION_COMMANDS_MAX", 20)
    commands = in_turn(PLAIN, 6, form)
    compare(f"bob: {commands}", f"ann: {frame.format(commands)} ; XRANGE a - +")


@pytest.mark.sampled
@pytest.mark.parametrize("setup", [(), RULES, KEY_RIGHTS], ids=["plain", "rules", "rights"])
@pytest.mark.parametrize("seed", seeds(8))
def test_any_pipeline_with_trims_and_transactions(
    seed: int, setup: Sequence[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(OpenAccess, "categories", lambda _: CATEGORIES)
    dice, lines = (
        Random(seed),
        [f"ann: CONFIG SET stream-node-max-entries {seed % 4}", f"ann: {in_turn('a', 4, CAPPED)}"],
    )
    for _ in range(5):
        commands = []
        for _ in range(dice.choice([1, 1, 3])):
            form = dice.choice([*FORMS, *(f"XADD {{}} {trim} * f m{{}}" for trim in TRIMS)])
            names = dice.choice([["a"], PLAIN, PLAIN + ODD])
            commands += [form.format(dice.choice(names), at) for at in range(dice.randint(1, 20))]
        commands = dice.choice([commands, ["MULTI", *commands, "EXEC"]])
        lines.append("ann: " + " ; ".join([*commands, "XRANGE a - +", "XLEN b"]))
    compare(*setup, *lines)


@pytest.mark.sampled
@pytest.mark.parametrize("setup", [(), RULES, RIGHTS], ids=["plain", "rules", "rights"])
@pytest.mark.parametrize("seed", seeds(6))
def test_any_numbered_runs(seed: int, setup: Sequence[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OpenAccess, "categories", lambda _: CATEGORIES)
    dice, commands, number = Random(seed), [in_turn("ab", 4, NUMBERED)], 4
    for _ in range(10):
        producer, names = dice.choice(["producer", "other"]), dice.choice([PLAIN[:2], [*PLAIN, *ODD, "gone"]])
        number = max(0, number + dice.choice([0, 0, 3, -7]))
        for count in dice.choices([1, 1, 3], k=dice.randint(1, 12)):
            commands.append(f"BUS.PUBLISHRUN {dice.choice(names)} {producer} {number}" + f" m{number}" * count)
            number += count
    compare(*setup, *(f"{client}: " + " ; ".join([*commands, "XRANGE a - +"]) for client in ("ann", "bob")))


def test_a_numbered_run_has_the_same_ids_in_a_batch_and_alone() -> None:
    story = Story()
    for line in SETUP:
        say(story, line)
    commands = [f"BUS.PUBLISHRUN {name} producer {2 * at} x{at} y{at}" for at, name in enumerate("aabcabb")]
    ids = say(story, "ann: " + " ; ".join(commands))
    assert say(story, "bob: " + " ; ".join(commands)) == ids
    assert [say(story, f"bob: {each}")[0] for each in commands] == ids
    assert f"{ids[4].split(',')[0]}, [message, x4]]" in say(story, "ann: XRANGE a - +")[0]
    assert say(story, "ann: XLEN a") == ["(integer) 6"]


@pytest.mark.parametrize("form", [CAPPED, NUMBERED])
def test_writes_of_different_shards_keep_their_order(form: str) -> None:
    commands = in_turn("aaaaabbbbbcd", 24, form)
    reads = "XRANGE a - + ; XRANGE b - + ; XLEN c ; XLEN d"
    compare(f"ann: {commands} ; MULTI ; {commands} ; EXEC ; {reads}", cluster="cluster nodes=3 shards=4", least=20)


@pytest.mark.parametrize("shards", [1, 4])
def test_any_mix_of_plain_writes_is_one_batch(shards: int) -> None:
    form = "SET k{0} {1} EX 60 ; XADD {0} MINID ~ 1 * f {1} ; EXPIRE {0} 60 ; INCR text ; PUBLISH {0} {1} ; DEL k{0}"
    said = compare(f"ann: {in_turn(PLAIN, 6, form)} ; XLEN a", cluster=f"cluster nodes=3 shards={shards}", least=36)
    assert str(said).count("not an integer") == 6


@pytest.mark.parametrize("frame", ["{} ; PING", "MULTI ; {} ; EXEC", "MULTI ; SET k v ; {} ; GET k ; EXEC"])
def test_a_publish_of_durability_none_is_never_logged(frame: str) -> None:
    said = outcome_of([*RULES, f"ann: {frame.format('PUBLISH gone news')}", "ann: XLEN gone"], SETUP[0])
    assert "gone, news" in str(said)
    assert "(integer) 0" in said


def test_a_batch_of_xadds_wakes_a_reader_and_has_the_events_of_each() -> None:
    listen = ("ann: CONFIG SET notify-keyspace-events Kt", "sue: SUBSCRIBE __keyspace@0__:s", "ann: XADD s * f v")
    said = compare(*listen, "bob: PING ; XREAD COUNT 1 BLOCK 0 STREAMS s $", f"ann: {in_turn('s', 5, CAPPED)}", "bob?")
    assert "[f, m0]" in str(said)
    assert "xtrim" in str(said)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("form", "frame"),
    [(CAPPED, "{}"), (NUMBERED, "{}"), (CAPPED, "MULTI ; {} ; EXEC"), (FORMS[3], "MULTI ; {} ; EXEC")],
)
@pytest.mark.parametrize("faults", [["crash 1"], ["disk 1 full"], ["pause 1", "pause 3"]])
def test_a_fault_reaches_each_write_and_each_transaction(faults: list[str], form: str, frame: str) -> None:
    compare(*faults, f"ann: {frame.format(in_turn(PLAIN, 9, form))}", "wait 1", "ann?")


@pytest.mark.sampled
@pytest.mark.parametrize("names", [PLAIN, QUICK], ids=["quorum", "memory"])
@pytest.mark.parametrize(
    ("faults", "answer"),
    [
        (["crash 1"], "(integer) 2"),
        (["crash 1 3", "wait 3"], "CLUSTERDOWN"),
        (["disk 1 full"], "full"),
        (["pause 1", "pause 3"], "UNKNOWN"),
    ],
)
def test_a_fault_reaches_each_publish(names: list[str], faults: list[str], answer: str) -> None:
    assert answer in str(compare(*RULES, *faults, f"ann: {in_turn(names, 9)}", cluster=IMPATIENT)[10:])


def test_durability_memory_is_answered_while_all_disks_hang() -> None:
    stuck = [f"disk {node} stuck" for node in (1, 2, 3)]
    said = compare(
        *RULES, "ann: PUBLISH quick2 first", "wait 1", *stuck, f"ann: {in_turn(QUICK, 8)}", cluster=IMPATIENT
    )
    assert "(error)" not in str(said)


def test_a_node_without_room_refuses_each_publish(monkeypatch: pytest.MonkeyPatch) -> None:
    story = Story()
    for line in SETUP:
        say(story, line)
    engine = story.world.nodes[1].engine
    assert engine is not None
    monkeypatch.setattr(engine.shards[0].route, "_pending_bytes_max", 0)
    assert ["too many writes" in line for line in say(story, f"ann: {in_turn(PLAIN, 6)}")] == [True] * 6
    engine.registry.invariants()


def test_large_payloads_end_a_batch() -> None:
    sizes = [1, 9000, 16_000, 300] * 5 + [PUBLISH_RUN_BYTES_MAX + 1] + [5] * 6
    compare(
        "ann: " + " ; ".join(f"PUBLISH {'xyz'[at % 3]} {'m' * size}" for at, size in enumerate(sizes)) + " ; XLEN x"
    )


@pytest.mark.sampled
@pytest.mark.parametrize("names", [PLAIN[:2], QUICK], ids=["quorum", "memory"])
@pytest.mark.parametrize("is_sent", [False, True], ids=["queued", "sent"])
@pytest.mark.parametrize("frame", ["{}", "MULTI ; {} ; EXEC"])
@pytest.mark.parametrize("form", [FORMS[0], CAPPED, NUMBERED])
def test_a_client_that_leaves_while_its_batch_waits_leaves_nothing_behind(
    names: list[str], is_sent: bool, frame: str, form: str
) -> None:
    story = Story()
    for line in (*SETUP, *RULES):
        say(story, line)
    engine, clock = story.world.nodes[1].engine, story.world.clock
    assert engine is not None
    session, route = next(iter(engine.registry.by_id.values())), engine.shards[0].route
    commands = frame.format(in_turn(names, 6, form))
    session.handle([command_of(each.encode().split()) for each in commands.split(" ; ")])
    assert len(route._queue) == 1
    if is_sent:
        assert clock.run_until(clock.now + 1, lambda: route.flying_bytes > 0)
    session.on_closed()
    say(story, "wait 1")
    assert not route.pending_bytes
    assert [engine.machines[0].length(name.encode()) for name in names] == [3 if is_sent else 0] * 2
    story.end()


@pytest.mark.parametrize("form", [CAPPED, NUMBERED])
def test_a_node_that_catches_up_counts_each_command_of_a_batch_as_work(form: str) -> None:
    story, applied = Story(), Counter[int]()
    for line in (*SETUP, "crash 3", f"ann: {in_turn(['text'], 4 * APPLIED_PER_TURN, form)}"):
        say(story, line)
    on_applied = ReplicaHost.on_applied

    def count(host: ReplicaHost, replica: Replica, index: int, entry: AppliedEntry) -> None:
        commands = [op for batch in entry.results for op in batch.ops if isinstance(op, tuple)]
        applied[host._registry.turn] += len(commands)
        on_applied(host, replica, index, entry)

    with patch.object(ReplicaHost, "on_applied", count):
        say(story, "start 3")
        say(story, "wait 2")
    assert max(applied.values()) < 4 * APPLIED_PER_TURN <= applied.total()
