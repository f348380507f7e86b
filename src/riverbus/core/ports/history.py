"""How delivery and the Pusher protocol read the retained messages of channels, wherever those are stored."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from riverbus.messages import Message, MessageId


class ReadResult(NamedTuple):
    """Messages after the asked id up to `gap_until` were dropped. If there are `more`, read on after `cursor`."""

    gap_until: MessageId | None
    runs: list[tuple[int, MessageId, list[bytes]]]
    cursor: MessageId
    more: bool

    @property
    def is_at_restore(self) -> bool:
        """The gap is that of a restore. Only there does a read stop at the end of a gap, though more follows."""
        return self.more and self.cursor == self.gap_until


class History(Protocol):
    """Any read may need the disk, so call it through loop/cold_reads.py."""

    def read_after(self, channel: bytes, after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
        """At least one message, if there is one. `kinds` is a mask of 1 << kind."""
        ...

    def newest(self, channel: bytes, count: int) -> list[Message]:
        """The last `count` messages, newest first."""
        ...

    def last_id(self, channel: bytes) -> MessageId: ...

    def end(self, channel: bytes) -> MessageId:
        """A reader that starts after this id gets all messages from now on, and no gap."""
        ...

    def is_stream(self, channel: bytes, of_xadd: bool) -> bool:
        """Is the channel a key too? With `of_xadd`, one that only has consumer groups does not count."""
        ...
