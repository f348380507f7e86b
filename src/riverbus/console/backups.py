"""Judges a cluster's backups from what each node knows of them. troubles.py has the rows."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus.console.facts import Facts
from riverbus.console.signs import Fields, span

LATE_S = 7200  # after its due time, by which a backup should be stored and verified


def age_s(facts: Facts) -> int | None:
    """Returns the age of the newest good backup that any node knows, or None."""
    ages = [each.clock - each.backup.good_at for each in facts.machines.values() if each.backup.good_at]
    return max(0, min(ages)) if ages else None


def age_text(age: int | None) -> str:
    return "no good backup is known" if age is None else f"the last good backup is {span(age)} old"


def failed(facts: Facts) -> Iterator[Fields]:
    """Yields each node's failure. That of a command counts only until there is a newer backup, at any node."""
    good_at = max((each.backup.good_at for each in facts.machines.values()), default=0)
    for node, machine in facts.machines.items():
        backup = machine.backup
        is_outdated = backup.reason == "command" and backup.failed_at < good_at
        if backup.failed_at and not is_outdated:
            yield {"node": node, "why": backup.why_failed, "age": age_text(age_s(facts))}


def overdue(facts: Facts) -> Iterator[Fields]:
    """Yields a case if a schedule has brought no backup in time, and no failure says why."""
    scheduled = [each for each in facts.machines.values() if each.backup.every_s]
    if not scheduled or any(failed(facts)):
        return
    age, every_s = age_s(facts), min(each.backup.every_s for each in scheduled)
    has_had_time = any(each.clock - each.backup.scheduled_at > LATE_S for each in scheduled)
    if has_had_time if age is None else age > every_s + LATE_S:
        yield {"age": age_text(age), "every": span(every_s)}
