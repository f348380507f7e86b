"""Seeded bugs that leave a transaction or a script half done."""

from unittest.mock import patch

from riverbus.core.state import rehearsal
from riverbus.core.state.channels.store import Store
from riverbus.core.state.execute import execute
from riverbus.sim.swarm import Window
from tests.sim.mutants import Mutant

ROOMY = {"transactors": 2, "shards": 1, "has_upgrade": False, "members": 0, "window": Window()}
SHORT = ROOMY | {"window": Window(is_memory_short=True)}
STEPPED = ROOMY | {"has_small_steps": True, "transactors": 4, "turn_s": 0.004}


def admitted_write_by_write():
    return patch("riverbus.core.state.machine.execute_whole", execute)


def only_versions_are_checked():
    """A publish to a channel without a key changes no version, but takes the id that the script was told."""
    return patch("riverbus.core.state.rehearsal.WITHOUT_GROUPS", slice(8))


def stamps_lack_versions():
    """Then only streams and channels conflict, and two scripts may count the same number."""
    pack = rehearsal._pack
    return patch.object(rehearsal, "_pack", lambda version, *rest: pack(0, *rest))


def lookups_pass_the_gate():
    """A read whose barrier is older than a long entry sees the steps that are applied."""
    return patch.object(Store, "refuse_lookup", lambda _: None)


TRANSACTION_MUTANTS = {
    "lookups pass the gate": Mutant(lookups_pass_the_gate, ("C23",), STEPPED),
    "stamps lack versions": Mutant(stamps_lack_versions, ("C23",), ROOMY | {"transactors": 6}),
    "admitted write by write": Mutant(admitted_write_by_write, ("C23",), SHORT),
    "a script checks only versions": Mutant(only_versions_are_checked, ("C23",), ROOMY),
}
