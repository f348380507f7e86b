"""What nodes write to the log about their cluster itself. No client can send these.

The log stores them, so their fields follow the rules in `__init__.py`.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import Count
from riverbus.commands.facts import command

REPAIRS = 10  # as in core/model/levels.py


@command("", log=94)
class MembershipSet(NamedTuple):
    """The cluster's members from now on, on shard 0. Reply: 1, or 0 if the table's version is not the next one."""

    table: bytes


@command("", log=95)
class LevelSet(NamedTuple):
    """What this shard's log may hold from now on (core/model/levels.py). A level never falls. Reply: the level."""

    level: Count


@command("", log=96)
class MarkRestore(NamedTuple):
    """The shard was restored from a backup. What came after the backup is lost, and its ids must not come again.

    This entry's time is above them all (core/state/channels/windows.py). Reply: 1, or 0 if no gap is due.
    """


@command("", log=230, level=REPAIRS)
class Unreadable(NamedTuple):
    """Stands for an operation that needs a damaged file of history. It changes nothing. Reply: an error."""

    damage: str
