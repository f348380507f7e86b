"""Types of native/src/batch.rs, runs.rs, tally.rs, usage.rs and sizes.rs: batches of commands, and what they append."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Self, final

from riverbus._native import ChannelStore, Owners
from riverbus._native_types.channels import _Open
from riverbus.commands import Publish
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ErrorReply, MessageId

@final
class Run:
    """Messages of one channel and kind. A decoded one keeps the bytes of its whole entry."""

    channel: bytes
    kind: int
    count: int
    body_bytes: int
    def __new__(cls, channel: bytes, kind: int, payloads: Sequence[bytes]) -> Run: ...
    def payloads(self) -> list[bytes]: ...

@final
class Runs:
    """All that a batch has appended, in order, each run with its first id."""

    def __new__(cls, runs: Sequence[tuple[Run, MessageId]]) -> Runs: ...
    def __len__(self) -> int: ...
    def between(self, start: int, stop: int) -> Runs:
        """Those of the batch's operations `[start:stop]`."""
    def counts(self, table: dict[bytes, Any] | None = None) -> list[tuple[bytes, int]]:
        """Channel and count of each run whose channel is in the table, or of all."""
    def select(
        self, tables: Sequence[dict[bytes, Any]] | None = None, kinds: int = ...
    ) -> list[tuple[bytes, int, MessageId, list[bytes]]]:
        """Likewise channel, kind, first id and payloads. `kinds` is a mask of 1 << kind."""
    def records(self) -> bytes:
        """The journal's records (`RUN` in core/journal/journal.py)."""

@final
class BatchCodec:
    """See core/state/entries.py. Consecutive publishes of one channel and kind are one operation, a run."""

    def __new__(
        cls,
        publish: type[Publish],
        encoders: dict[type, Any],
        decoders: dict[int | None, Any],
        explain: Callable[[int | None, bytes, BaseException], BaseException],
        name_bytes_max: int,
    ) -> BatchCodec: ...
    def encode(self, origin: int, seq: int, commands: Sequence[object], command_bytes_max: int) -> bytes: ...
    def decode(self, data: bytes, at: int, end: int) -> list[Any]:
        """Raises ValueError for damaged framing, LookupError for newer framing, or what `explain` returns."""
    def results(
        self,
        commands: Sequence[object],
        outcomes: list[Any],
        appended: Runs,
        receivers: Callable[[bytes, int], int] | None,
        refuse: Callable[[ErrorReply], object],
    ) -> tuple[list[Any], list[int]]:
        """For each command its outcome, or a publish's reply; and how many messages it has appended."""

def apply_batch(
    store: ChannelStore,
    space: Keyspace,
    operations: list[Any],
    time_ms: int,
    functions: tuple[dict[type, Any], _Open, Callable[[Any], tuple[int, ...]]],
    progress: tuple[list[Any], list[int], list[bytes]],
) -> Runs | None:
    """Appends each run, and gives each other operation to the function of its type. Returns what was appended.

    `progress` gets the outcomes, `space.work` after each operation that is no run, and the bytes for the running hash.
    It returns None if that work has reached `space.pause_at`, or if the last outcome is a generator. Replace a
    generator by its result, and call again with the same arguments.
    """

def reply_work(outcome: object) -> int:
    """Returns the work of making a reply, in small writes: one for 8 KiB, and one for 32 items."""

@final
class Tally:
    """Sums (messages, bytes) by channel. When it has `channels_max` channels, the lighter half makes room."""

    total: tuple[int, int]  # also of those
    def __new__(cls, channels_max: int) -> Tally: ...
    def add(self, channel: bytes, messages: int, size: int, /) -> None: ...
    def add_runs(self, runs: Runs) -> None: ...
    def heaviest(self, count: int) -> list[tuple[bytes, tuple[int, int]]]: ...

class MessageCounts:
    """Counts published and delivered messages by the owner of their channel or stream."""

    def __new__(cls) -> Self: ...
    def assign(self, owners: Owners, /) -> None:
        """Replaces the owners, and forgets the counts."""
    def add_published(self, name: bytes, messages: int, /) -> None: ...
    def add_runs(self, runs: Runs, /) -> None:
        """Counts them as published."""
    def add_delivered(self, name: bytes, messages: int, /) -> None:
        """A negative number takes deliveries back. If `take` has returned them, it is set off against later ones."""
    def add_entries(self, items: Iterable[tuple[Any, Any]], /) -> None:
        """Counts the entries of a reply to XREAD or XREADGROUP as delivered."""
    def take(self) -> list[tuple[int, int, int]]:
        """Returns the owner's number and the published and delivered messages since the last call, if it has any."""

def size_of(command: tuple[object, ...], item_bytes: int = 0, /) -> int: ...
