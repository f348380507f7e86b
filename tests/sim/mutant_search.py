"""Searches for a run of the simulator in which a seeded bug is found by a checker that it names.

A change of the engine changes what a seed does, so no seed is stored in git. The last find of each bug is cached under
build/ and tried first. The cache only changes the order of the seeds.
"""

from collections import Counter
from pathlib import Path

from riverbus.sim.campaign import run_seed
from riverbus.sim.planted_bugs import PLAIN_CLUSTER
from riverbus.sim.world import Options
from tests.sim.answer_mutants import ANSWER_MUTANTS
from tests.sim.app_mutants import APP_MUTANTS
from tests.sim.backup_mutants import BACKUP_MUTANTS
from tests.sim.collection_mutants import COLLECTION_MUTANTS
from tests.sim.durable_mutants import DURABLE_MUTANTS
from tests.sim.eviction_mutants import EVICTION_MUTANTS
from tests.sim.gateway_mutants import GATEWAY_MUTANTS
from tests.sim.greedy_mutants import GREEDY_MUTANTS
from tests.sim.group_mutants import GROUP_MUTANTS
from tests.sim.history_mutants import HISTORY_MUTANTS
from tests.sim.member_mutants import MEMBER_MUTANTS
from tests.sim.memory_mutants import MEMORY_MUTANTS
from tests.sim.mutants import MUTANTS
from tests.sim.pusher_mutants import PUSHER_MUTANTS
from tests.sim.read_lease_mutants import LEASE_MUTANTS
from tests.sim.stream_mutants import STREAM_MUTANTS
from tests.sim.subscriber_mutants import SUBSCRIBER_MUTANTS
from tests.sim.transaction_mutants import TRANSACTION_MUTANTS
from tests.sim.upgrade_mutants import UPGRADE_MUTANTS
from tests.sim.user_mutants import USER_MUTANTS
from tests.sim.withdrawal_mutants import WITHDRAWAL_MUTANTS

CACHE = Path(__file__).parents[2] / "build" / "seeded-bugs"
SEEDS_MAX = 300
CHAOS_S = (5, 5, 10, 10, 20)  # the time of faults of the first seeds; the last is that of all further ones
# The cheapest cluster. A bug that needs more, such as a workload or several shards, says so in its `changes`.
PLAIN = PLAIN_CLUSTER | {"nodes": 3}
ALL = {
    **MUTANTS,
    **ANSWER_MUTANTS,
    **APP_MUTANTS,
    **BACKUP_MUTANTS,
    **COLLECTION_MUTANTS,
    **DURABLE_MUTANTS,
    **PUSHER_MUTANTS,
    **GATEWAY_MUTANTS,
    **GREEDY_MUTANTS,
    **GROUP_MUTANTS,
    **HISTORY_MUTANTS,
    **LEASE_MUTANTS,
    **MEMORY_MUTANTS,
    **EVICTION_MUTANTS,
    **MEMBER_MUTANTS,
    **STREAM_MUTANTS,
    **SUBSCRIBER_MUTANTS,
    **TRANSACTION_MUTANTS,
    **UPGRADE_MUTANTS,
    **USER_MUTANTS,
    **WITHDRAWAL_MUTANTS,
}


def search(name, mutant):
    """Returns a seed that shows the bug, and passes without it. Raises AssertionError otherwise."""
    other_rules = Counter()
    for seed in seeds_for(name):
        options = options_of(mutant, seed)
        broken = broken_rules(mutant, options)
        if broken.isdisjoint(mutant.rules):
            other_rules.update(broken)
            continue
        with mutant.setting():
            problems = run_seed(options).problems
        assert not problems, f"run_seed({options}) fails without the bug: {problems[0]}"
        remember(name, seed)
        return seed
    raise AssertionError(
        f"{name!r} is not found by {', '.join(mutant.rules)} in {SEEDS_MAX} seeds. "
        f"Other findings: {dict(other_rules)}. If the checker works, give the bug narrower conditions or a story."
    )


def options_of(mutant, seed):
    """Returns the options of a run under the bug's conditions."""
    position = min(seed, len(CHAOS_S)) - 1
    return Options(seed, chaos_s=CHAOS_S[position], changes=PLAIN | mutant.changes)


def broken_rules(mutant, options):
    """Returns the rules that a run with the bug breaks, and the type of the exception if one ends it."""
    with mutant.setting(), mutant.plant():
        outcome = run_seed(options)
    return {problem.split()[0] for problem in outcome.problems} - {"Traceback"}


def seeds_for(name):
    """Returns the seeds to try, with the bug's last find first."""
    last = last_find(name)
    return sorted(range(1, SEEDS_MAX + 1), key=lambda seed: seed != last)


def last_find(name):
    """Returns the cached seed of a bug, or None if it is missing or unreadable."""
    try:
        return int((CACHE / name).read_text())
    except FileNotFoundError, ValueError:
        return None


def remember(name, seed):
    """Caches a find. Each bug has a file of its own, because tests run in parallel."""
    CACHE.mkdir(parents=True, exist_ok=True)
    (CACHE / name).write_text(f"{seed}\n")
