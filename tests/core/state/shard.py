"""One shard's state machine. Each command gets an entry of its own, and replies are plain Python."""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.commands import Hook, Pairs, XAdd
from riverbus.commands.fields import encode_fields
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import SHARED, UNLIMITED, ChannelRule, Rules
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.entries import encode_entry, message_fields
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import AnyCommand
from riverbus.messages import NULL_ARRAY, Entries, ErrorReply, Kind, MessageId, Status
from tests.core.state.batches import BatchBuilder, Result, results_in

START_MS = 1_000_000
# Streams are shared, so that a test can inspect what it has published with stream commands.
_KEEP_ALL = ChannelRule(count=UNLIMITED, age_ms=UNLIMITED, bytes=UNLIMITED, streams=SHARED)
FOREVER = Rules(default=_KEEP_ALL, shard_bytes_max=UNLIMITED)
NO_KEY_FOR_GROUP = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option "
    "to create an empty stream automatically."
)
TOO_SMALL = "ERR The ID specified in XADD is equal or smaller than the target stream top item"


def id_(text: str) -> MessageId:
    ms, _, seq = text.partition("-")
    return MessageId(int(ms), int(seq or 0))


def ids(text: str) -> tuple[MessageId, ...]:
    return tuple(map(id_, text.split()))


def plain(reply: object) -> object:
    """Errors and statuses as their text, arrays as lists, ids and names as they are."""
    if reply is NULL_ARRAY:
        return None
    if isinstance(reply, ErrorReply | Status):
        return reply.text
    if isinstance(reply, Entries):
        return [
            [run.first.plus(at).to_bytes(), message_fields(run.kind, body)]
            for run in reply.runs
            for at, body in enumerate(run.bodies)
        ]
    if isinstance(reply, Pairs):
        return [[plain(name), plain(value)] for name, value in reply.items]
    if isinstance(reply, dict):
        return {plain(key): plain(value) for key, value in reply.items()}
    if isinstance(reply, list | tuple):
        return [plain(item) for item in reply]
    return reply


def limit_table(monkeypatch, table: str, rows: int) -> None:
    """Leaves a table no part of the shard's memory, so that it is full with so many rows."""
    monkeypatch.setattr(f"riverbus.limits.{table}_MIN", rows)
    monkeypatch.setattr(f"riverbus.limits.{table}_PART", UNLIMITED + 1)


def fields_of(hook: Hook) -> bytes:
    """Returns the JSON object of a queued webhook event, without the event's tag."""
    return hook.more[hook.more.index(b"{") :]


def machine_at(level: int, rules: Rules) -> StateMachine:
    """An empty one, whose log is still to begin."""
    machine = StateMachine(rules)
    machine.store.level = level
    return machine


class Shard:
    """`at_ms` is the time of the entries."""

    def __init__(self, rules: Rules = FOREVER, level: int = LEVEL) -> None:
        self.machine = machine_at(level, rules)
        self.at_ms = START_MS
        self.entries: list[bytes] = []
        self.last: Result | None = None
        self.applied: AppliedEntry | None = None

    def apply(self, builder: BatchBuilder) -> AppliedEntry:
        self.entries.append(encode_entry(self.at_ms, [builder.finish(1)]))
        self.applied = self.machine.apply(self.machine.applied_index + 1, self.entries[-1], wants_events=True)
        self.machine.invariants()
        return self.applied

    def do(self, command: AnyCommand) -> object:
        builder = BatchBuilder(1)
        builder.add_write(command)
        [result] = results_in(self.apply(builder))
        self.last = result
        return plain(result.reply)

    def ask(self, command: AnyCommand, later_ms: int = 0) -> object:
        return plain(self.machine.query(command, self.at_ms + later_ms))

    def publish(self, channel: bytes, *payloads: bytes, kind: int = Kind.PUBLISH) -> object:
        builder = BatchBuilder(1)
        builder.add_run(channel, kind, payloads)
        [result] = results_in(self.apply(builder))
        return result.first or result.outcome.text

    def tick(self, later_ms: int) -> None:
        self.at_ms += later_ms
        self.apply(BatchBuilder(1))

    def add(self, key: bytes, given: str, *values: bytes) -> None:
        """XADD with explicit ids, each with the field `f`."""
        for each in ids(given):
            value = values[0] if values else each.to_bytes()
            assert self.do(XAdd(key, body(value), each)) == each.to_bytes()

    @property
    def events(self) -> list[tuple[str, str, bytes]]:
        assert self.last is not None
        return self.last.events


def body(value: bytes) -> bytes:
    return encode_fields([b"f", value])


def entry(given: str, value: bytes | None = None) -> list[object]:
    text = id_(given).to_bytes()
    return [text, [b"f", text if value is None else value]]


def entries(given: Sequence[str]) -> list[object]:
    return [entry(each) for each in given]
