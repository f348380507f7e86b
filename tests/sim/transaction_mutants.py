"""Seeded bugs that leave a transaction or a script half done, or do it twice."""

from contextlib import contextmanager
from unittest.mock import patch

from riverbus.core.engine import Engine
from riverbus.core.state.channels.store import Store
from riverbus.core.state.drafts import stamps
from riverbus.core.state.execute import execute
from riverbus.core.state.keys.deletions import Deletions
from riverbus.sim.swarm import Window
from tests.sim.mutants import Mutant

ROOMY = {"transactors": 2, "shards": 1, "has_upgrade": False, "members": 0, "window": Window()}
SHORT = ROOMY | {"window": Window(is_memory_short=True)}
STEPPED = ROOMY | {"has_small_steps": True, "transactors": 3, "turn_s": 0.001}


def admitted_write_by_write():
    return patch("riverbus.core.state.machine.execute_whole", execute)


def only_versions_are_checked():
    """A publish to a channel without a key changes no version, but takes the id that the script was told."""
    return patch("riverbus.core.state.drafts.stamps.WITHOUT_GROUPS", slice(8))


def stamps_lack_versions():
    """Then only streams and channels conflict, and two scripts may count the same number."""
    pack = stamps._pack
    return patch.object(stamps, "_pack", lambda version, *rest: pack(0, *rest))


def deletions_lack_names():
    """As below level 10, a deletion aborts the WATCH of every missing name in its partition."""
    return patch("riverbus.core.state.keys.deletions.xxh3_64_digest", lambda _: bytes(8))


def deletions_leave_nothing():
    return patch.object(Deletions, "add", lambda *_: None)


@contextmanager
def reads_between_steps():
    """A long entry counts as applied from its first step on, for read barriers and for lookups."""
    on_read_ready = Engine.on_read_ready

    def hasty(engine, shard, context, index):
        on_read_ready(engine, shard, context, index - engine.shards[shard].store.is_midway)

    with patch.object(Engine, "on_read_ready", hasty), patch.object(Store, "refuse_lookup", lambda _: None):
        yield


TRANSACTION_MUTANTS = {
    "reads between two steps": Mutant(reads_between_steps, ("C23",), STEPPED),
    "stamps lack versions": Mutant(stamps_lack_versions, ("C23",), ROOMY | {"transactors": 6}),
    "deletions lack names": Mutant(deletions_lack_names, ("C23",), ROOMY),
    "deletions leave nothing": Mutant(deletions_leave_nothing, ("C23",), ROOMY),
    "admitted write by write": Mutant(admitted_write_by_write, ("C23",), SHORT),
    "a script checks only versions": Mutant(only_versions_are_checked, ("C23",), ROOMY),
}
