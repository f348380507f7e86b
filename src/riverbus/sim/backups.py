"""Takes backups of a simulated cluster, and builds the initial state of a cluster that is restored from one.

`save` mirrors runtime/disk/online_backup.py, except that it reads all slices of a shard at once. `restore` fills a
simulated disk in the same way that runtime/disk/restore.py fills a data directory. world.py runs the restored cluster
and checks that it keeps all guarantees (rule M9).
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from riverbus._native import Volume
from riverbus.core.consensus.shard import begin_group
from riverbus.core.state.backup import BackupReader, BackupWriter, Header, Section, read_shard, slices_of, sound, states
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.snapshot.trees import archive_of, live_rows
from riverbus.messages import BusError, MessageId
from riverbus.sim.checkers import TWIN, Event
from riverbus.sim.node import SimNode
from riverbus.sim.ports import SimSnapshots
from riverbus.sim.subscriber_checker import PLAIN

_CLUSTER = "0" * 32


class Saved(NamedTuple):
    """The file, and when the backup began: what was acknowledged before is in it."""

    data: bytes
    begun: float


def save(node: SimNode, done: Callable[[Saved], None]) -> None:
    """Take a backup from a node that serves. `done` is called if that worked."""
    begun, engine, snapshots = node.clock.now, node.input(), SimSnapshots(node)
    file, writer = io.BytesIO(), BackupWriter()
    file.write(writer.begin(Header(_CLUSTER, "sim", len(engine.shards), 0)))

    def begin(error: BusError | None) -> None:
        if error is None:
            take(0)

    def take(number: int) -> None:
        if number < len(engine.shards):
            engine.shards[number].keeper.take(lambda failure: add(number, failure))
        else:
            file.write(writer.end())
            done(Saved(file.getvalue(), begun))

    def add(number: int, failure: str | None) -> None:
        if failure is None:
            section = engine.shards[number].section
            try:
                slices = list(sound(snapshots.read(number, section.index), number))
                writer.write(file, section, slices, live_rows(archive_of(slices, engine.settings.storage.volume)))
            except OSError:
                return  # the node's disk is damaged
            take(number + 1)

    engine.await_strict_read_index(range(len(engine.shards)), begin)


def restore(saved: Saved, node: SimNode) -> Iterator[tuple[Section, StateMachine]]:
    """Make the node the first one of a new cluster. Yields the state of each shard as the backup has it."""
    disk = node.disk
    for section, machine in states(BackupReader(io.BytesIO(saved.data)), disk.trees.volume(0)):
        yield section, machine
        machine.leave_cluster()
        disk.snapshots[section.shard, section.index] = list(slices_of(machine))
        begin_group(disk.log, section, node.id)
    disk.log.flush()
    disk.sync()
    disk.identity.found([])


def first_states(saved: Saved) -> Iterator[tuple[int, StateMachine]]:
    """What the new cluster's shards begin with, apart from any node's disk."""
    reader = BackupReader(io.BytesIO(saved.data))
    for section, slices in reader.sections():
        machine = read_shard(section, slices, reader.trees(), Volume.in_memory(0)).machine
        machine.leave_cluster()
        yield section.shard, machine


def inherited(history: Iterable[Event], saved: Saved) -> list[Event]:
    """The new cluster's history until now. It may have some publishes from after the backup began.

    It has no offsets of durable names that appeared later. Twins share a name and its offset, so the messages that a
    later connection of a known name got must not come again.
    """
    known = {_name(event) for event in history if event.operation == "deliver" and event.done < saved.begun}
    is_session = {"subscribe", "deliver", "gap"}
    ends = [event._replace(operation="end", value=None, id=None) for event in history if event.value == PLAIN]
    return [
        event._replace(result="info")
        if event.operation == "publish" and event.result == "ok" and event.done >= saved.begun
        else event
        for event in (*history, *ends)  # no connection outlives the old cluster
        if event.operation not in is_session or _name(event) in known
    ]


def _name(event: Event) -> str:
    return event.client.partition(TWIN)[0]


def reused(old: Iterable[Event], new: Sequence[Event]) -> Iterator[str]:
    """Messages of the new cluster whose ids are not above all that the old one gave."""
    highest: dict[str, MessageId] = {}
    for event in old:
        if event.id is not None and event.operation in ("publish", "read", "deliver"):
            highest[event.channel] = max(event.id, highest.get(event.channel, event.id))
    for event in new:
        before = highest.get(event.channel)
        if event.operation == "publish" and event.id is not None and before is not None and event.id <= before:
            yield f"{event.value!r} has {event.id} in {event.channel}, which had {before} before"
