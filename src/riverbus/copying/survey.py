"""Remembers which keys differed in a pass over all keys, so that later passes of the run need to read only those.

The other keys were equal, and the copy does not change an equal key. They are therefore still equal, unless the source
has run a write or the target has evicted a key since the pass began. If a server cannot rule that out, or too many keys
differ to remember their names, the next pass reads all keys again.

No pass can exclude that another client writes to the target after a key was compared.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field

from riverbus.copying import calls
from riverbus.copying.comparing import Compared
from riverbus.copying.eviction import count_evicted
from riverbus.copying.server import Server
from riverbus.limits import COPY_BATCH_KEYS, COPY_REMEMBERED_BYTES_MAX

_NAME_OVERHEAD_BYTES = 100  # of a bytes object and its entry in a dict


@dataclass
class Survey:
    source: Server
    target: Server
    writes_before: calls.Calls | None
    evicted_before: int | None
    equal: int = 0
    _differing: dict[int, dict[bytes, None]] = field(default_factory=dict)  # by the source's database
    _size: int = 0

    @classmethod
    async def begin(cls, source: Server, target: Server) -> Survey:
        return cls(source, target, await calls.count_writes(source), await count_evicted(target))

    def note(self, group: Sequence[Compared]) -> None:
        """Takes in keys of the source's selected database."""
        names = [key.name for key, _, reason in group if reason]
        self.equal += len(group) - len(names)
        self._size += sum(map(len, names)) + _NAME_OVERHEAD_BYTES * len(names)
        if self._size > COPY_REMEMBERED_BYTES_MAX:
            self._differing.clear()
        else:
            self._differing.setdefault(self.source.database, {}).update(dict.fromkeys(names))

    async def is_current(self) -> bool:
        """True if the keys that were equal are known to be equal still, and all other keys are remembered."""
        if self._size > COPY_REMEMBERED_BYTES_MAX:
            return False
        # A node of Riverbus counts only its own clients' writes, and a replica does not count a full resynchronization.
        counts_all_writes = not self.source.is_riverbus and not self.source.is_replica
        if not counts_all_writes or self.writes_before is None or self.evicted_before is None:
            return False
        is_source_unchanged = await calls.count_writes(self.source) == self.writes_before
        return is_source_unchanged and await count_evicted(self.target) == self.evicted_before

    @property
    def differing_count(self) -> int:
        return sum(map(len, self._differing.values()))

    async def differing(self) -> AsyncIterator[list[bytes]]:
        """Yields the names that differed in the source's selected database, in batches."""
        names = list(self._differing.get(self.source.database, ()))
        for at in range(0, len(names), COPY_BATCH_KEYS):
            yield names[at : at + COPY_BATCH_KEYS]
