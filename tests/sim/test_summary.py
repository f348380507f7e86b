"""`riverbus sim` reports its runs in sentences, and finds the bugs that `--plant` introduces."""

import json
import re
import shlex
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from riverbus.sim import invariants, swarm
from riverbus.sim.campaign import Outcome, run_seed
from riverbus.sim.invariants import INVARIANTS
from riverbus.sim.planted_bugs import BUGS, PLAIN_CLUSTER
from riverbus.sim.summary import FAULT_NAMES, Summary, failure_lines
from riverbus.sim.world import Options, World
from tests.cli.test_options import COMMANDS
from tests.kit.plugin import first_of
from tests.kit.processes import riverbus

RULE = re.compile(r'"([A-Z]\d{1,2})"')


def sim(*arguments, code=0):
    done = riverbus("sim", *arguments, code=code)
    return SimpleNamespace(stdout=done.stdout.decode(), stderr=done.stderr.decode())


def report_of(*outcomes):
    summary = Summary()
    for outcome in outcomes:
        summary.add(outcome)
    return "\n".join(summary.lines())


def short_run(seed=1, **changes):
    return run_seed(Options(seed, 3, 2.0, changes=PLAIN_CLUSTER | {"window": swarm.Window()} | changes))


def failure(*problems):
    return Outcome(Options(7), None, list(problems), ["3: 1.500 node 2 cut off for 2.00 s"], [3], size={"node": 3})


def test_every_rule_of_the_checkers_belongs_to_exactly_one_invariant():
    sources = set(Path(invariants.__file__).parent.glob("*.py")) - {Path(invariants.__file__)}
    checked = {rule for path in sources for rule in RULE.findall(path.read_text())}
    assert sorted(rule for invariant in INVARIANTS for rule in invariant.rules.split()) == sorted(checked)


def test_every_kind_of_fault_that_a_seed_can_choose_has_a_name():
    kinds = swarm.FAULT_KINDS + swarm.ORDERLY_KINDS + swarm.HISTORY_KINDS + swarm.FEED_KINDS + swarm.HOME_KINDS
    assert sorted(FAULT_NAMES) == sorted(kinds)


def test_the_report_accounts_for_every_fault_and_every_publish():
    outcome = short_run(fault_kinds=("crash",), fault_pace_s=0.3)
    report, text = outcome.report, report_of(outcome)
    assert text.startswith("Simulated a cluster with 3 nodes and 1 shard for ")
    assert f"Injected {report.faults} faults:\n  {report.faults} power failures\n" in text
    assert f"acknowledged {report.acked:,} message" in text
    unacknowledged = re.search(r"^(\d+) other publish attempt", text, re.M)
    assert (int(unacknowledged[1]) if unacknowledged else 0) == report.published - report.acked
    assert text.endswith("\nPASSED: no invariant was violated.")


def test_skipped_faults_and_backups_are_not_reported_as_injected():
    changes = PLAIN_CLUSTER | {"fault_kinds": ("wipe", swarm.BACKUP), "fault_pace_s": 0.2}
    outcome = run_seed(Options(1, 1, 2.0, changes=changes))  # a single node cannot spare its disk
    assert any("nothing wiped" in line for line in outcome.fault_log)
    assert "Injected no faults." in report_of(outcome)


def test_a_fault_that_is_skipped_leaves_the_earlier_ones_counted():
    faults = World(Options(1, 1, changes=PLAIN_CLUSTER)).faults
    faults.injected += ["crash", "wipe"]
    assert faults._wipe(Random(1)).startswith("nothing wiped")
    assert faults.injected == ["crash"]


def test_an_invariant_is_listed_only_for_the_seeds_that_exercised_it():
    plain, with_groups = short_run(1), short_run(2, members=2)
    assert "Consumer groups" not in report_of(plain)
    text = report_of(plain, with_groups)
    assert re.search(r"ok  Consumer groups .* \(1 seed\)", text)
    assert re.search(r"ok  Publishes and reads .* \(2 seeds\)", text)


def test_a_violated_invariant_is_never_reported_as_ok():
    text = report_of(short_run(), failure("C1 channel-0: lost"))
    assert "VIOLATED  No acknowledged message is lost" in text
    assert "ok  No acknowledged message" not in text
    assert text.endswith("\nFAILED: 1 of 2 seeds failed (7).")


def test_a_failure_shows_the_cause_before_its_effects():
    outcome = failure("C15 : no leader " + "state " * 100, "C13 shard 0: nodes 1 and 2 both led term 6")
    assert list(failure_lines(outcome, is_verbose=False)) == [
        "  fault 3: at 1.500 s, node 2 cut off for 2.00 s",
        f"  Violated: {INVARIANTS[0].statement}",
        "    C13 shard 0: nodes 1 and 2 both led term 6",
        "  Also violated: C15. --verbose shows the details.",
    ]


def test_verbose_shows_every_violated_invariant_even_if_one_has_many_violations():
    effects = [f"C15 client {number}: no leader " + "state " * 100 for number in range(25)]
    cause, loss = "C13 shard 0: nodes 1 and 2 both led term 6", "C1 channel-0: lost"
    lines = list(failure_lines(failure(*effects, loss, cause, "Traceback"), is_verbose=True))
    details = [line.removeprefix("    ") for line in lines if line.startswith("    ")]
    assert details == [cause, loss, *effects[:10], "... and 15 more"]
    assert sum(line.startswith("  Violated: ") for line in lines) == 3
    assert lines[-1] == "  Traceback"


def test_the_report_says_which_parts_were_slow():
    fast, slow = short_run(1), short_run(2, slow_flush_s=0.05)
    assert "Slowed" not in report_of(fast)
    assert re.findall(r"Slowed.*", report_of(fast, slow)) == ["Slowed down every disk (1 seed)."]


def test_a_crash_shows_its_traceback_and_claims_no_invariant():
    outcome = failure("KeyError at 1.600: 5", "Traceback (most recent call last):\n  ...")
    assert "  Traceback (most recent call last):\n  ..." in failure_lines(outcome, is_verbose=False)
    text = report_of(outcome)
    assert "ok  " not in text
    assert text.endswith("FAILED: 1 of 1 seed failed (7).")


def test_the_help_names_every_planted_bug():
    [option] = [each for each in COMMANDS["sim"].params if each.name == "plant"]
    assert all(name in option.help for name in BUGS)


@pytest.mark.variation
def test_the_counters_appear_only_with_verbose_and_equal_those_of_json():
    command = "--nodes", "3", "--chaos", "2"
    counters = json.loads(sim(*command, "--json").stdout)
    report, verbose = sim(*command).stdout, sim(*command, "--verbose").stdout
    printed, _, rest = verbose.partition("\n\n")
    assert rest == report
    assert [line.split()[0] for line in printed.splitlines()] == list(counters)
    assert f"{'trace':20} {counters['trace']}" in printed
    assert counters["trace"] not in report


@pytest.mark.full
def test_the_report_says_when_the_time_limit_skipped_seeds():
    command = "--nodes", "1", "--chaos", "1", "--jobs", "1", "--minutes", "0.000001"
    assert "skipped the last 2 seeds." in sim(*command, "--seeds", "3").stdout
    assert "skipped" not in sim(*command).stdout


@pytest.mark.full
@pytest.mark.parametrize("name", first_of(BUGS))
def test_a_planted_bug_is_found_minimized_and_replayed(name):
    found = sim("--plant", name, code=1)
    assert "the simulator detected the planted bug" in found.stdout
    assert "Without the planted bug, the same run passes." in found.stderr
    before, after = map(int, re.search(r"(\d+) faults? shrunk to (\d+)", found.stderr).groups())
    minimized = [line for line in found.stderr.splitlines() if line.startswith("  ")]
    assert sum(line.startswith("  fault ") for line in minimized) == after <= before

    [replay] = re.findall(r"^replay: riverbus sim (.+)", found.stderr, re.M)
    replayed = sim(*shlex.split(replay), code=1)
    assert [line for line in replayed.stderr.splitlines() if line.startswith("  ")] == minimized


@pytest.mark.full
@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["--plant", "typo"], "--plant must be one of unchecked-vote, skipped-fsync, got 'typo'"),
        (["--plant", "skipped-fsync", "--gateways", "2"], "without optional workloads, got --gateways"),
    ],
)
def test_a_wrong_use_of_plant_is_a_usage_error(arguments, error):
    assert error in sim(*arguments, code=2).stderr
