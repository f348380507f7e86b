"""Defines the format version, one number that covers everything on which two releases must agree.

The code, the command line and the status call the format version the `level`. It covers the operations in the log and
their fields, the effect of applying an entry, snapshots, the data directory, and the frames that nodes exchange.

A release that changes any of these introduces the next format version, and can also run at the previous version. The
cluster membership records the version in force, and the state of each shard follows the membership. Nodes never write
or send anything that requires a higher version. Every node can therefore be rolled back to the previous release until
an operator raises the version with `riverbus upgrade finalize`.

Code that depends on a new format version must first check the version in force: `members.membership.level` before
sending a frame, and `machine.level` before writing to a shard's log.

A node serves clients only at the newest format version and the previous one. Code above the state machine therefore
never checks for older versions, which tests/test_levels.py enforces.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.features import *  # noqa: F403 - the level of each feature
from riverbus.features import NEW_FEATURES

# The first release that knows each level:
RELEASES = {1: "0.1.dev1", 2: "0.1.dev2", 3: "0.1.dev3", 4: "0.1.dev4", 5: "0.1"}
RELEASES |= dict.fromkeys(range(6, 10), "0.2") | {10: "0.3", 11: "0.4", 12: "0.5", 13: "0.6", 14: "0.7", 15: "0.9"}
RELEASES |= {16: "0.10"}
LEVEL = max(RELEASES)  # the highest that this release knows
LEVEL_MIN = 1  # every release opens what any earlier one has stored
SERVED_MIN = 15  # the last release's level. Below it a node serves nobody (core/cluster/level_gate.py)

UPGRADE_IS_UNDER_WAY = "an upgrade of the cluster is under way: `riverbus upgrade` shows how far it is"


class Levels(NamedTuple):
    """The levels at which a node can work."""

    low: int
    high: int


OURS = Levels(LEVEL_MIN, LEVEL)


def features_above(level: int) -> list[str]:
    """Returns the features of this release that wait for `riverbus upgrade finalize` while this level is in force."""
    return [feature for needed, feature in NEW_FEATURES if needed > level]


def fault_of(level: int, newer: str = "the release that the other nodes run") -> str | None:
    """Returns why this release can't work at a level, and what to install. None if it can."""
    if level > LEVEL:
        return f"level {level} is in force, and this release knows levels up to {LEVEL}: install {newer}"
    if level < LEVEL_MIN:
        between = f"Riverbus {RELEASES[LEVEL_MIN]}"
        return (
            f"level {level} is in force, and this release needs {LEVEL_MIN}: install {between}, and finish that upgrade"
        )
    return None


def too_old(who: str, newest: int) -> str | None:
    """Returns why a node or an edge that knows levels up to `newest` gets no link. None if it gets one."""
    if newest >= SERVED_MIN:
        return None
    return (
        f"{who} is too old: it offers levels up to {newest}, and Riverbus {RELEASES[LEVEL]} needs level {SERVED_MIN} "
        f"(Riverbus {RELEASES[SERVED_MIN]}). Install Riverbus {RELEASES[LEVEL]} on it"
    )
