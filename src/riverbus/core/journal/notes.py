"""What the journal notes of subscribers. One that keeps up needs no note: it got every message.

`CaughtUp` describes one that lagged, `GaveUp` one that ended before it had caught up. Ended subscriptions and
connections are remembered for a while, and so are refusals.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias

import msgspec

from riverbus.messages import MessageId

if TYPE_CHECKING:
    from riverbus.core.ports.interfaces import ReplyEncoder

Key = tuple[str, bytes, bytes | None]  # of a subscription, as in core/delivery/catch_up.py: space, channel, pattern


class Party(msgspec.Struct, eq=False):
    """A connection. `name`, `user` and `why` are those at its end or, while it is open, at its last note."""

    id: int  # of the session; web clients are numbered separately
    is_web_client: bool
    address: str
    name: str = ""
    user: str = ""
    ended: int | None = None  # the moment
    why: str = ""  # the reason of a counter, if this node has ended it
    unconfirmed: int = 0  # at its end: bytes that were handed to its socket, and that its machine had not confirmed
    encoder: ReplyEncoder | None = None
    handed_over: int | None = None  # the moment at which its subscriptions went from its gateway to its proxy

    @property
    def shown_id(self) -> str:
        """The id that operators use: that of CLIENT LIST, or a web client's socket id."""
        return self.name if self.is_web_client else str(self.id)


class CaughtUp(msgspec.Struct, eq=False):
    """It read the messages above `after`, up to `until`, from the history. Those up to `gap_until` were gone."""

    party: Party
    key: Key
    after: MessageId
    gap_until: MessageId | None
    until: MessageId
    moment: int  # of the last read
    is_forgotten: bool = False


class GaveUp(msgspec.Struct, eq=False):
    """The subscriber had read only up to these offsets when it ended or unsubscribed."""

    party: Party
    cursors: dict[Key, MessageId]
    moment: int


class WasSubscribed(msgspec.Struct, eq=False):
    """To a channel or a pattern. It was handed what was applied after the moment `since`, up to `until`."""

    party: Party
    space: str
    name: bytes
    since: int
    until: int


class WasRefused(msgspec.Struct, eq=False):
    """A publish or a subscription, or several of the same in a row. `by` is the session's id, 0 if it is none."""

    by: int
    command: str
    names: tuple[bytes, ...]
    error: str
    count: int
    since: int
    until: int


Note: TypeAlias = Party | CaughtUp | GaveUp | WasSubscribed
