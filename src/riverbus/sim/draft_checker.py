"""Checks rule C29: a leader that installs its draft has the same keys as a replica that executes the logged effects.

A leader runs scripts on a draft, a copy-on-write working copy of the keyspace, and then installs that copy instead of
executing the entry. The running state hash (C12) covers only sizes and the elements of collections. This checker also
compares the details that the hash would reveal late or never: versions, expiry times, the bytes of strings, and
deletions.
"""

from __future__ import annotations

from zlib import crc32

from riverbus.commands import Transaction, touched_by
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.keys.key import StreamKey, StringKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.machine import StateMachine
from riverbus.sim.checkers import Violation


class DraftChecker:
    def __init__(self, violations: list[Violation]) -> None:
        self._violations = violations
        self._first: dict[tuple[bytes, bytes], dict[str, int]] = {}  # by running hash and name

    def on_effects(self, node: int, machine: StateMachine, applied: AppliedEntry) -> None:
        """Compares the keys that an entry's scripts have written with those of the first replica that applied it."""
        effects = applied.results[0].ops[0]
        assert isinstance(effects, Transaction), (
            "a bug in Riverbus: a script's effects are not the first operation of their entry"
        )
        for name in dict.fromkeys(name for command in effects.commands for name in touched_by(command)):
            found = _facts_of(machine.keyspace, name)
            first = self._first.setdefault((machine.running_hash, name), found)
            if found != first:
                text = f"after entry {machine.applied_index}, {name!r} has {found} here, and {first} elsewhere"
                self._violations.append(Violation("C29", f"node {node}", text))


def _facts_of(space: Keyspace, name: bytes) -> dict[str, int]:
    """Describes a name without reading the disk. Streams are left out, because no draft installs them."""
    facts = {"deleted": space.deletions.last_version(name)}
    key = space.partitions[crc32(name) % PARTITIONS].get(name)
    if key is not None and not isinstance(key, StreamKey):
        facts |= {"version": key.version, "expire_ms": key.expire_ms, "memory": key.memory}
    if isinstance(key, StringKey):
        facts["checksum"] = crc32(b"".join((key.first, *key.appended)))  # `value` would change the key
    return facts
