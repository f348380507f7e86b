"""Stores, for each seeded bug, a run of the simulator in which one of the checkers that it names finds it.

A change to the engine changes what a seed does. `python -m tests.sim.mutant_seeds [NAME ...]` repeats the stored runs,
searches anew for the bugs that they no longer find, and rewrites mutant_seeds.json.
"""

import argparse
import json
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random

from riverbus.sim.campaign import run_seed
from riverbus.sim.swarm import BACKUP, draw
from riverbus.sim.world import Options
from tests.sim.app_mutants import APP_MUTANTS
from tests.sim.backup_mutants import BACKUP_MUTANTS
from tests.sim.collection_mutants import COLLECTION_MUTANTS
from tests.sim.durable_mutants import DURABLE_MUTANTS
from tests.sim.gateway_mutants import GATEWAY_MUTANTS
from tests.sim.group_mutants import GROUP_MUTANTS
from tests.sim.history_mutants import HISTORY_MUTANTS
from tests.sim.member_mutants import MEMBER_MUTANTS
from tests.sim.memory_mutants import MEMORY_MUTANTS
from tests.sim.mutants import MUTANTS, NO_DISK
from tests.sim.pusher_mutants import PUSHER_MUTANTS
from tests.sim.stream_mutants import STREAM_MUTANTS
from tests.sim.transaction_mutants import TRANSACTION_MUTANTS
from tests.sim.upgrade_mutants import UPGRADE_MUTANTS

COMMAND = ".venv/bin/python -m tests.sim.mutant_seeds"
STORED = Path(__file__).with_suffix(".json")
SEEDS = 300
CHAOS_S = (5, 5, 10, 10, 20)  # the time of faults in the first tries; the last is that of all further ones
ALL = {
    **MUTANTS,
    **APP_MUTANTS,
    **BACKUP_MUTANTS,
    **COLLECTION_MUTANTS,
    **DURABLE_MUTANTS,
    **PUSHER_MUTANTS,
    **GATEWAY_MUTANTS,
    **GROUP_MUTANTS,
    **HISTORY_MUTANTS,
    **MEMORY_MUTANTS,
    **MEMBER_MUTANTS,
    **STREAM_MUTANTS,
    **TRANSACTION_MUTANTS,
    **UPGRADE_MUTANTS,
}


def load():
    return json.loads(STORED.read_text())


def store(runs):
    """One line for each bug, so that changes merge."""
    lines = [f"  {json.dumps(name)}: {json.dumps(runs[name])}" for name in sorted(runs) if name in ALL]
    STORED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def findings(mutant, run):
    """The rules that a run with the bug breaks, and the type of the exception if one ends it."""
    with mutant.plant():
        outcome = run_seed(Options(**run, changes=NO_DISK | mutant.changes))
    return {problem.split()[0] for problem in outcome.problems} - {"Traceback"}


def problems_without(mutant, run):
    """What the same run breaks without the bug. A find counts only if that is nothing."""
    return run_seed(Options(**run, changes=NO_DISK | mutant.changes)).problems


def candidates(mutant, count):
    """So many runs, the cheap ones first: short ones, and those of small clusters with few clients."""

    def cost(seed):
        swarm = replace(draw(Random(~seed)), **mutant.changes)
        extras = (
            swarm.browsers + swarm.members + swarm.producers + 4 * (swarm.has_operator + (BACKUP in swarm.fault_kinds))
        )
        return max(swarm.nodes, 3) * (swarm.shards + 1) + extras

    for at, seed in enumerate(sorted(range(1, max(count, SEEDS) + 1), key=cost)[:count]):
        yield {"seed": seed, "chaos_s": CHAOS_S[min(at, len(CHAOS_S) - 1)]}


def renew(name, count):
    """Whether a run that finds the bug is stored afterwards."""
    mutant, stored, others = ALL[name], load().get(name), Counter()
    if stored and findings(mutant, stored) & set(mutant.rules):
        return True
    for tries, run in enumerate(candidates(mutant, count), 1):
        found = findings(mutant, run)
        if found & set(mutant.rules):
            if problems := problems_without(mutant, run):
                print(f"{name}: {run} FAILS WITHOUT THE BUG: {problems[0]}", flush=True)
                return False
            store(load() | {name: run})
            print(f"{name}: seed {run['seed']}, at try {tries}", flush=True)
            return True
        others.update(found)
    print(f"{name}: NOT FOUND by {', '.join(mutant.rules)} in {count} seeds; by others: {dict(others)}", flush=True)
    return False


def main(arguments=None):
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="seeded bugs (default: all)")
    parser.add_argument("--seeds", type=int, default=SEEDS, help="how many to try for each bug (default: %(default)s)")
    options = parser.parse_args(arguments)
    if unknown := set(options.names) - ALL.keys():
        parser.error(f"no such seeded bug: {', '.join(sorted(unknown))}")
    store(load())  # without the bugs that are gone
    missed = [name for name in options.names or ALL if not renew(name, options.seeds)]
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
