"""Determines which parts of a stream a command needs, so that a draft does not have to copy every consumer group."""

from __future__ import annotations

from riverbus.commands import XAck, XAdd, XAutoClaim, XClaim, XDel, XLen, XPending, XRange, XRead, XReadGroup, XTrim
from riverbus.core.state.operations import AnyCommand

Parts = frozenset[bytes | str]  # bytes are the name of a group
KEY_ONLY: Parts = frozenset()
ENTRIES: Parts = frozenset({"entries"})
WHOLE: Parts = ENTRIES | {"all groups and producers"}


def parts_for(command: AnyCommand) -> Parts:
    """Returns what a stream command reads or changes."""
    if isinstance(command, (XAdd, XTrim)) and command.trim is not None and command.trim.references != "keepref":
        return WHOLE
    if isinstance(command, XAdd):
        return KEY_ONLY if command.producer is None else WHOLE
    if isinstance(command, (XAck, XPending)):
        return frozenset({command.group})
    if isinstance(command, (XAutoClaim, XClaim, XReadGroup)):
        return ENTRIES | {command.group}
    return ENTRIES if isinstance(command, (XDel, XLen, XRange, XRead, XTrim)) else WHOLE
