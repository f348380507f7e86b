"""Judges a cluster's backups from what each node knows of them. troubles.py has the rows."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus.console.detectors import IN_DOUBT, Fields, span
from riverbus.console.facts import Facts, Machine
from riverbus.core.model.status import BackupInventory

LATE_S = 7200  # after its due time, by which a backup should be stored and verified


def age_s(facts: Facts) -> int | None:
    """Returns the age of the newest good backup that any node knows, or None."""
    ages = [each.clock - each.backup.good_at for each in facts.machines.values() if each.backup.good_at]
    return max(0, min(ages)) if ages else None


def age_text(age: int | None) -> str:
    return "no good backup is known" if age is None else f"the last good backup is {span(age)} old"


def summary(facts: Facts) -> list[str]:
    """Returns lines on the backups' age, destination, number and encryption, and on what has not been checked."""
    age, machines = age_s(facts), facts.machines.values()
    has_schedule = any(each.backup.every_s for each in machines)
    if age is None and not has_schedule:
        return [
            "backups were not checked: no responding node has backup.to set or has a record of `riverbus backup run`"
        ]
    lines = [age_text(age)]
    if age is not None and any(_doubts_backups(each) for each in machines):
        lines = [f"the last backup is {span(age)} old, but the backup settings may be misconfigured"]
    if not has_schedule:
        lines.append("no responding node takes scheduled backups, because none has backup.to set")
    listings = [(each.backup.inventory, each) for each in machines if each.backup.inventory is not None]
    destinations: dict[tuple[str, str], str] = {}
    for inventory, machine in sorted(listings, key=lambda listing: listing[0].checked_at):
        is_bucket = inventory.destination.startswith("s3://")
        owner = "" if is_bucket else machine.node  # one path may be another folder at each node
        name = f"the {'bucket' if is_bucket else 'local directory'} {inventory.destination}"
        ago = span(max(0, machine.clock - inventory.checked_at))
        destinations[name, owner] = f"{name} has {_contents(inventory)} (node {machine.node}, {ago} ago)"
    if not destinations:
        lines.append("the backups' destination, number and encryption have not been checked")
    return lines + sorted(destinations.values())


def _doubts_backups(machine: Machine) -> bool:
    return any(subject.startswith(IN_DOUBT) and "backup" in text.lower() for subject, text in machine.warnings.items())


def _contents(inventory: BackupInventory) -> str:
    count, unencrypted = inventory.count, inventory.unencrypted
    if not count:
        return "no backup of this cluster"
    encryption = {0: "encrypted", count: "not encrypted"}.get(unencrypted, f"{unencrypted} of them not encrypted")
    return f"{count} {'backup' if count == 1 else 'backups'} of this cluster, {encryption}"


def warned(facts: Facts) -> Iterator[Fields]:
    """Yields the warnings of each node's last run. Without a schedule, they count until there is a newer backup."""
    good_at = max((each.backup.good_at for each in facts.machines.values()), default=0)
    for node, machine in facts.machines.items():
        backup = machine.backup
        is_current = backup.every_s or backup.good_at == good_at
        if backup.inventory is not None and is_current:
            yield from ({"node": node, "warning": warning} for warning in backup.inventory.warnings)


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
