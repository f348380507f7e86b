"""What a copy is to do, and what it has found. cli/copy.py makes sentences or JSON of it."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from riverbus.client.address import Address
from riverbus.limits import COPY_NAMED_MAX

# How an item differs. Any other reason says why it can't be copied.
MISSING = "is missing at the target"
DIFFERENT = "has another value at the target"
OTHER_DEADLINE = "has another deadline at the target"
CHANNEL = "is a channel with messages at the target"
EXTRA = "is only at the target"
EVICTED = "was evicted by the target, as its policy allows"
OWN = "is kept, since it may be an answer, a conversation or a stream over HTTP"
CONFLICTS = (DIFFERENT, OTHER_DEADLINE, CHANNEL)
_OTHER_REASONS = "can't be copied, for further reasons"


class Plan(NamedTuple):
    source: Address
    target: Address
    databases: dict[int, int] | None = None  # the target's by the source's; None: all, each to its own number
    pattern: bytes = b"*"
    replaces: bool = False
    deletes: bool = False
    is_dry: bool = False
    deletes_own: bool = False  # also the streams of own_streams.py
    is_forced: bool = False  # it may delete although the source is empty
    max_delete: int | None = None  # keys that it may delete or overwrite
    undo_file: Path | None = None  # None: the first default location that is writable
    target_url: str = ""  # without a password, for the undo file

    @property
    def is_whole(self) -> bool:
        return self.databases is None and self.pattern == b"*"

    def mends(self, reason: str) -> bool:
        """True if the copy may write an item that differs in this way."""
        return reason == MISSING or (self.replaces and reason in CONFLICTS)


@dataclass
class Finding:
    count: int = 0
    items: list[str] = field(default_factory=list)  # the first ones


class Findings(dict[str, Finding]):
    """Keys, databases and libraries by what is wrong with them. All are counted, and the first ones named."""

    def add(self, reason: str, item: str) -> None:
        if reason not in self and len(self) >= COPY_NAMED_MAX:  # a server's error may quote the key
            reason = _OTHER_REASONS
        finding = self.setdefault(reason, Finding())
        if item not in finding.items:
            finding.count += 1
            if len(finding.items) < COPY_NAMED_MAX:
                finding.items.append(item)

    def discard(self, reason: str, item: str) -> None:
        """Removes an item, if it is among those that are named."""
        if reason in self and item in self[reason].items:
            self[reason].items.remove(item)
            self[reason].count -= 1
            if not self[reason].count:
                del self[reason]

    def count(self, reason: str) -> int:
        return self[reason].count if reason in self else 0

    def merge(self, reason: str, more: Finding) -> None:
        finding = self.setdefault(reason, Finding())
        finding.count += more.count
        finding.items = (finding.items + more.items)[:COPY_NAMED_MAX]


@dataclass
class Report:
    """The result of a copy. That of a dry run says what a copy would do, and which differences it would leave."""

    copied: int = 0
    replaced: int = 0
    deleted: int = 0
    unchanged: int = 0
    libraries: int = 0  # loaded or deleted
    compared: int = 0
    failures: Findings = field(default_factory=Findings)  # of writes
    differences: Findings = field(default_factory=Findings)
    source_writes: list[str] = field(default_factory=list)  # commands that ran there during the comparison
    warnings: list[str] = field(default_factory=list)
    tolerated: Findings = field(default_factory=Findings)  # differences that are no failure: EVICTED and OWN
    not_undoable: Findings = field(default_factory=Findings)  # changed keys that the undo file does not fully cover
    refusals: list[str] = field(default_factory=list)  # why the copy must not run
    not_checked: dict[str, str] = field(default_factory=dict)  # each with its reason
    left_behind: dict[str, int] = field(default_factory=dict)  # the source's keys outside the plan, by database
    is_equal: bool = False
    # Only of a dry run:
    memory_needed: int = 0
    memory_evictable: int = 0  # of the source's keys, once they are at the target
    memory_free: int | None = None  # None: the target states no limit
    disk_needed: int = 0
    disk_free: int | None = None
    missing_commands: list[str] = field(default_factory=list)
    statistics_s: int | None = None  # for how long the source has counted its commands
    obstacles: list[str] = field(default_factory=list)  # what else would break a program
    advice: list[str] = field(default_factory=list)  # steps that the move needs

    def skip(self, check: str, reason: str) -> None:
        self.not_checked[check] = reason

    @property
    def is_ok(self) -> bool:
        return self.is_equal and self.fits and not self.missing_commands and not self.obstacles

    @property
    def fits(self) -> bool:
        protected = self.memory_needed - self.memory_evictable
        budgets = (protected, self.memory_free), (self.disk_needed, self.disk_free)
        return all(free is None or needed <= free for needed, free in budgets)


@dataclass
class Progress:
    step: str = "connecting"
    done: int = 0
    total: int = 0  # keys at the start
