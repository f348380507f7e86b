"""After the majority's clocks are corrected, times of day follow them and durations keep their length."""

from __future__ import annotations

import re

import pytest

from riverbus.core.consensus import clocks
from riverbus.core.model.levels import LEVEL
from riverbus.sim.scenario import Story
from tests.sim.test_clocks import HOUR_MS, engine_of

HOUR_S = 3600
every_correction = pytest.mark.parametrize(
    ("nodes", "step_s"), [(1, 8 * HOUR_S), (1, -8 * HOUR_S), (3, 8 * HOUR_S), (3, -8 * HOUR_S), (1, 5), (3, -5)]
)


class Cluster:
    def __init__(self, nodes: int) -> None:
        self.story = Story()
        self.nodes = range(1, nodes + 1)
        self.story.carry_out(f"cluster nodes={nodes}")
        self.story.carry_out("ann @1")

    def __call__(self, command: str) -> str:
        return self.story.carry_out(f"ann: {command}")[-1].removeprefix("(integer) ")

    @property
    def wall_ms(self) -> int:
        return engine_of(self.story).wall_ms()

    def wait(self, seconds: float) -> None:
        self.story.carry_out(f"wait {seconds}")

    def correct(self, step_s: int) -> None:
        for node in self.nodes:
            self.story.carry_out(f"clock {node} {step_s}")
        self.wait(2)

    def restart(self, step_s: int = 0) -> None:
        for action in ("crash {}", f"clock {{}} {step_s}", "start {}"):
            for node in self.nodes:
                self.story.carry_out(action.format(node))
        self.wait(5)
        self.story.carry_out("ann @1")

    def id_ms(self, command: str) -> int:
        """Returns the Unix time in the ID that a command replies with. A story shows recent IDs in seconds."""
        self(command)
        machine = engine_of(self.story).shards[0].replica.machine
        name = command.split()[1].encode()
        return machine.last_id(machine.store.log_name(name) if command.startswith("XADD") else name).ms

    def assert_times_of_day_are_right(self, name: str) -> None:
        assert self.id_ms(f"XADD {name} * f v") == pytest.approx(self.wall_ms, abs=1000)
        assert numbers(self("TIME"))[0] == pytest.approx(self.wall_ms / 1000, abs=2)
        assert numbers(self("""EVAL "return redis.call('TIME')" 0"""))[0] == pytest.approx(self.wall_ms / 1000, abs=2)
        at_s = self.wall_ms // 1000 + 100
        for command in (
            f"EXPIREAT k {at_s}",
            f"PEXPIREAT k {at_s}000",
            f"SET k v EXAT {at_s}",
            f"GETEX k PXAT {at_s}000",
            f"""EVAL "return redis.call('EXPIREAT', KEYS[1], ARGV[1])" 1 k {at_s}""",
        ):
            self("SET k v")
            self(command)
            assert 95 <= int(self("TTL k")) <= 100, command
            assert int(self("EXPIRETIME k")) == at_s, command
        self(f"EXPIREAT k {at_s - 102}")
        assert self("EXISTS k") == "0"


def numbers(reply: str) -> list[int]:
    return [int(each) for each in re.findall(r"\d+", reply)]


def test_minid_keeps_the_new_entries_after_a_clock_that_was_behind_is_corrected() -> None:
    bus = Cluster(1)
    bus("XADD log * f old")
    bus.story.carry_out(f"clock 1 {8 * HOUR_S}")
    cut_ms = bus.wall_ms + 7 * HOUR_MS  # the node has not read its clock yet
    for _ in range(20):
        bus(f"XADD log MINID {cut_ms} * f new")
    assert cut_ms == pytest.approx(bus.wall_ms - HOUR_MS, abs=5000)
    assert bus("XLEN log") == "20"


@every_correction
def test_times_of_day_follow_a_correction_also_across_a_restart_and_its_reversal(nodes: int, step_s: int) -> None:
    bus = Cluster(nodes)
    bus("XADD old * f v")
    bus.correct(step_s)
    bus.assert_times_of_day_are_right("first")
    bus.restart()
    bus.assert_times_of_day_are_right("second")
    bus.correct(-step_s)
    bus.assert_times_of_day_are_right("third")
    assert "time" not in engine_of(bus.story).warnings()
    bus.story.end()


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("step_s", [8 * HOUR_S, -8 * HOUR_S])
def test_times_of_day_follow_a_correction_while_all_nodes_were_down(nodes: int, step_s: int) -> None:
    bus = Cluster(nodes)
    bus("XADD old * f v")
    bus.restart(step_s)
    bus.assert_times_of_day_are_right("new")


@every_correction
def test_durations_keep_their_length(nodes: int, step_s: int) -> None:
    bus = Cluster(nodes)
    for command in ("SET lock v EX 30", "XADD jobs * f v", "EXPIRE jobs 30", "XGROUP CREATE jobs g 0"):
        bus(command)
    bus("XREADGROUP GROUP g worker STREAMS jobs >")
    repeatable = ("BUS.PUBLISH news m KEY k", "BUS.PUBLISHRUN news p 1 m", "XADD once IDMP p 1 * f v")
    first = [bus(command) for command in repeatable]
    bus("WATCH lock")
    bus.correct(step_s)
    assert (bus("MULTI"), bus("GET lock"), bus("EXEC")) == ("OK", "QUEUED", "[v]")
    assert [bus(command) for command in repeatable] == first
    assert bus("BUS.LEN news") == "2"
    assert bus("XAUTOCLAIM jobs g thief 4500 0 JUSTID").endswith("[], []]")
    assert all(25 <= int(bus(f"TTL {name}")) <= 28 for name in ("lock", "jobs"))
    bus.wait(28)
    assert bus("EXISTS lock jobs") == "0"


@every_correction
def test_a_deadline_that_is_a_time_of_day_stays_at_that_time(nodes: int, step_s: int) -> None:
    bus = Cluster(nodes)
    at_s = bus.wall_ms // 1000 + max(0, step_s) + 60
    bus(f"SET token v EXAT {at_s}")
    bus("SET token w KEEPTTL")
    bus("RENAME token moved")
    bus.correct(step_s)
    assert int(bus("EXPIRETIME moved")) == at_s
    assert int(bus("TTL moved")) == pytest.approx(at_s - bus.wall_ms / 1000, abs=2)


def test_ids_never_decrease_and_a_blocked_reader_gets_the_entries_of_a_new_stream() -> None:
    bus = Cluster(1)
    before_ms = bus.id_ms("XADD old * f v"), bus.id_ms("BUS.PUBLISH news m")
    bus.correct(-HOUR_S)
    assert bus.id_ms("XADD old * f v") == before_ms[0]
    assert bus.id_ms("BUS.PUBLISH news m") > before_ms[1]
    bus.story.carry_out("ben @1")
    bus.story.carry_out("ben< XREAD BLOCK 0 STREAMS new $")
    bus("XADD new * f awaited")
    assert "awaited" in "".join(bus.story.carry_out("ben?"))


def test_published_messages_have_ids_by_clocks_that_were_set_forward() -> None:
    bus = Cluster(3)
    bus.correct(HOUR_S)
    assert bus.id_ms("BUS.PUBLISH news m") == pytest.approx(bus.wall_ms, abs=1000)


def steps_taken(bus: Cluster) -> int:
    return engine_of(bus.story).clocks.steps_of(0).taken


@pytest.mark.parametrize(("nodes", "wrong", "down"), [(3, [1], []), (3, [1], [3]), (5, [1, 2], [4, 5])])
@pytest.mark.parametrize("step_s", [HOUR_S, -HOUR_S])
def test_a_minority_causes_no_step_even_while_other_nodes_are_down(
    nodes: int, wrong: list[int], down: list[int], step_s: int
) -> None:
    bus = Cluster(nodes)
    for line in [*(f"crash {node}" for node in down), *(f"clock {node} {step_s}" for node in wrong)]:
        bus.story.carry_out(line)
    bus.wait(10)
    assert bus("SET k v") == "OK"
    assert steps_taken(bus) == 0


def test_clocks_that_are_wrong_one_after_the_other_are_no_majority() -> None:
    bus = Cluster(3)
    for line in (f"clock 2 {HOUR_S}", "wait 2", "crash 2", f"clock 3 {HOUR_S}", "wait 10"):
        bus.story.carry_out(line)
    assert steps_taken(bus) == 0


def test_no_step_is_written_before_the_upgrade_is_finalized(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clocks, "CLOCK_STEPS", LEVEL + 1)
    bus = Cluster(3)
    bus.correct(HOUR_S)
    assert bus("SET k v") == "OK"
    assert steps_taken(bus) == 0
