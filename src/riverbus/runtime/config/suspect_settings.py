"""A setting in doubt is valid, but probably a slip that would cost data.

A node with one starts, and does without what the doubt suspends. Every doubt also suspends the verdict "good":
`config check` and `doctor` fail. lint.py finds doubts while a configuration is loaded. Each section
carries its own, so they follow it through a reload and into a backup's process.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple


class Action(Enum):
    """What a doubt can suspend. The value describes the suspension to an operator."""

    EVICTION = "no key is evicted, so writes get OOM when memory is full"
    EXPIRY = "no backup is deleted"
    PLAIN_UPLOAD = "no unencrypted backup is uploaded to a bucket, unless the last one was unencrypted too"


class Doubt(NamedTuple):
    """A doubt about the setting or variable `name`. No text has a secret, and `remedy` also says how to insist."""

    name: str
    cause: str
    remedy: str
    suspends: tuple[Action, ...] = ()

    def __str__(self) -> str:
        effects = " and ".join(action.value for action in self.suspends)
        meanwhile = f" (meanwhile {effects})" if effects else ""
        return f"{self.name} {self.cause}{meanwhile}: {self.remedy}"


def why_suspended(action: Action, doubts: Iterable[Doubt]) -> str:
    """Returns the causes and remedies of the doubts that suspend an action, or "" if it may go on."""
    return "; ".join(f"{doubt.name} {doubt.cause}: {doubt.remedy}" for doubt in doubts if action in doubt.suspends)
