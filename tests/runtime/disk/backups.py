"""Backups without a node: of shards through which all kinds of traffic went."""

from __future__ import annotations

import io
import random
from collections.abc import Sequence
from pathlib import Path

from riverbus.commands import AclSetUser, DurableOpen, DurableTarget, LevelSet, PublishRun
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.state.backup import BackupWriter, Header, Section, slices_of
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.snapshot.trees import live_rows
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import START_MS
from tests.core.state.traffic import RULES, some_entry

CLUSTER = "ab" * 16
TERM = 7


def some_state(seed: int, entries: int = 80) -> StateMachine:
    """With streams, groups, strings, expiries, idempotency, users and cursors."""
    dice = random.Random(seed)
    machine = StateMachine(RULES)
    builder = BatchBuilder(1)
    builder.add_write(LevelSet(LEVEL))  # as a restored state is
    builder.add_write(AclSetUser(b"ann", (b"on", b"#" + b"0a" * 32, b"+@read")))
    builder.add_write(DurableOpen(b"ann", b"billing", 7, 10**9, (DurableTarget("channel", b"a"),)))
    builder.add_write(PublishRun(b"b", b"producer", 1, (b"one", b"two")))
    machine.apply(1, encode_entry(START_MS, [builder.finish(1)]))
    at_ms = START_MS
    for _ in range(entries):
        at_ms += dice.choice([0, 1, 40])
        machine.apply(machine.applied_index + 1, some_entry(dice, machine, at_ms))
    machine.settle()
    return machine


def backup_of(machines: Sequence[StateMachine], voters: tuple[int, ...] = (), salvaged: tuple[int, ...] = ()) -> bytes:
    file = io.BytesIO()
    writer = BackupWriter()
    file.write(writer.begin(Header(CLUSTER, "0.1.0", len(machines), START_MS, 1, voters, salvaged)))
    for shard, machine in enumerate(machines):
        rows = live_rows(machine.catalog.archive)
        writer.write(file, Section(shard, machine.applied_index, TERM), slices_of(machine), rows)
    file.write(writer.end())
    return file.getvalue()


def small_backup(path: Path, shards: int = 2) -> Path:
    path.write_bytes(backup_of([some_state(shard, 5) for shard in range(shards)]))
    return path


def empty_state() -> StateMachine:
    return StateMachine(Rules(), 5)
