"""Reads and writes the backup file format, and builds shard states from a backup without a running node.

    file  := MAGIC, frame(Header), shard*, frame(End)             little endian
    shard := frame(Section), slice*, empty frame, tree*           the shards in order, starting at 0
    tree  := frame(TreeHead), frame(block)*, empty frame          since format version 9: see snapshot/trees.py
    frame := u32 length, u64 xxh3_64 of the payload, payload      a snapshot slice uses the same framing

`Header`, `Section`, `TreeHead` and `End` are encoded as JSON, so that a later release can still identify the file.

`End` contains a digest of all preceding bytes, and a missing `End` shows that the file was truncated. If a node cannot
complete a backup, it writes an `End` that states the reason.

The reader validates all input, and keeps only one frame in memory at a time.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from typing import Annotated, Any, BinaryIO, NamedTuple, Protocol

import msgspec
from msgspec import Meta
from xxhash import xxh3_128

from riverbus._native import Volume
from riverbus.core.model.levels import fault_of
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import DamagedSnapshot, fed_with
from riverbus.core.state.snapshot.trees import LiveRows, import_live_rows, trees_in
from riverbus.core.state.snapshot.writer import FRAME, frame, is_intact
from riverbus.limits import PEER_FRAME_BYTES_MAX, SHARDS_MAX, SNAPSHOT_CHUNK_BYTES
from riverbus.messages import ID_MIN, MessageId

MAGIC = b"RBBACKUP"
FORMAT = 1
_EMPTY = frame(b"")
_Size = Annotated[int, Meta(ge=0, lt=2**62)]


class BadBackup(ValueError):
    """The file is no backup, or not a whole one. The text is for the operator."""


class Header(msgspec.Struct, frozen=True, rename={"membership_version": "roster_version"}):
    cluster: Annotated[str, Meta(pattern="^[0-9a-f]{32}$")]  # its id
    release: Annotated[str, Meta(pattern=r"^[\w.+-]{1,99}$")]  # the release of the node that wrote the backup
    shards: int
    begun_ms: Annotated[int, Meta(ge=0, lt=2**47)]  # the wall clock of the node
    membership_version: int = 0  # this and the next two only if it was salvaged (salvage.py)
    voters: tuple[int, ...] = ()
    salvaged: tuple[int, ...] = ()
    format: int = FORMAT
    guards: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET  # see runtime/disk/restore.py
    disk_bytes: _Size | msgspec.UnsetType = msgspec.UNSET  # see `disk_bytes_of`; a salvage has it in each Section

    @property
    def known_guards(self) -> tuple[str, ...] | None:
        return None if self.guards is msgspec.UNSET else self.guards

    def with_guards(self, guards: tuple[str, ...] | None) -> Header:
        return self if guards is None else msgspec.structs.replace(self, guards=guards)


class Section(msgspec.Struct, frozen=True, tag="shard"):
    """The state of a shard after the entry `index` of its log."""

    shard: int
    index: Annotated[int, Meta(ge=1, lt=2**62)]
    term: Annotated[int, Meta(ge=0, lt=2**62)]  # 0: not known, as only a snapshot was salvaged
    level: int = 1  # a release must know this level to read the shard (core/model/levels.py)
    missing: int = 0  # entries before that one, which a salvage could not read
    disk_bytes: _Size | msgspec.UnsetType = msgspec.UNSET


class TreeHead(msgspec.Struct, frozen=True, tag="rows"):
    """The rows of the shard's next tree follow."""


class End(msgspec.Struct, frozen=True, tag="end"):
    bytes: int  # the number of bytes before this frame
    digest: str  # xxh3_128 of those bytes
    failure: str = ""  # why some shards are missing


class _Format(msgspec.Struct):
    format: int


class BackupWriter:
    """Makes the bytes of a backup. Each method returns the next ones, and all of them have to be written in order."""

    def __init__(self) -> None:
        self.bytes = 0
        self._digest = xxh3_128()
        self._is_in_list = False

    def begin(self, header: Header) -> bytes:
        return self._counted(MAGIC + _framed(header))

    def shard(self, section: Section, slices: Iterable[bytes], rows: LiveRows = ()) -> Generator[bytes, None, None]:
        """Yields the bytes of one shard, in parts that may be empty.

        It raises the OSError of its sources, after which `end` may follow.
        """
        yield from self._list(section, slices)
        for blocks in rows:
            yield from self._list(TreeHead(), (block and frame(block) for block in blocks))

    def write(self, file: BinaryIO, section: Section, slices: Iterable[bytes], rows: LiveRows = ()) -> None:
        """Writes a whole shard to the file."""
        file.writelines(self.shard(section, slices, rows))

    def end(self, failure: str = "") -> bytes:
        """Returns the last bytes of the backup. `failure` says why it is incomplete."""
        closing = self._counted(_EMPTY if self._is_in_list else b"")
        return closing + _framed(End(self.bytes, self._digest.hexdigest(), failure))

    def _list(self, head: Section | TreeHead, frames: Iterable[bytes]) -> Iterator[bytes]:
        """Yields the backup's bytes for one shard or tree: its head, its frames, and an empty frame that ends them."""
        self._is_in_list = True
        yield self._counted(_framed(head))
        yield from map(self._counted, frames)
        self._is_in_list = False
        yield self._counted(_EMPTY)

    def _counted(self, data: bytes) -> bytes:
        """Adds the data to the backup's size and digest, and returns it."""
        self._digest.update(data)
        self.bytes += len(data)
        return data


def _framed(part: Header | Section | TreeHead | End) -> bytes:
    return frame(msgspec.json.encode(part))


class Readable(Protocol):
    """A file, a pipe or a response."""

    def read(self, size: int, /) -> bytes: ...


class BackupReader:
    """Reads a backup. Every method raises BadBackup and OSError."""

    def __init__(self, file: Readable) -> None:
        self._file = file
        self._digest = xxh3_128()
        self._next: Section | TreeHead | End
        self.bytes = 0
        if self._read(len(MAGIC)) != MAGIC:
            raise BadBackup("this is not a Riverbus backup: specify a file that `riverbus backup save` wrote")
        payload = self._payload()
        known = _decode(payload, _Format, "the header is damaged")
        if known.format != FORMAT:
            raise BadBackup(f"this backup has format {known.format}, and this version of Riverbus knows {FORMAT}")
        self.header = _decode(payload, Header)
        if not 1 <= self.header.shards <= SHARDS_MAX:
            raise BadBackup(f"the header is damaged: it names {self.header.shards} shards")

    def sections(self) -> Iterator[tuple[Section, Iterator[bytes]]]:
        """Yields each shard with its slices, which have to be read before the next shard.

        Ends only if the file is whole.
        """
        self._go_on()
        for number in range(self.header.shards):
            section = self._next
            if not isinstance(section, Section) or section.shard != number:
                raise BadBackup(f"the backup is damaged: shard {number} is missing")
            if fault := fault_of(section.level, f"Riverbus {self.header.release}"):
                raise BadBackup(f"this release can't read the backup: {fault}")
            yield section, self._slices()
            for blocks in self.trees():  # those that the caller has left
                for _ in blocks:
                    pass
        if self._next != self._expected:
            raise BadBackup("the backup's parts do not belong together: their combined digest is wrong")
        if self._file.read(1):
            raise BadBackup(f"the backup has unexpected data after its end, at byte {self.bytes}: copy it again")

    def trees(self) -> Iterator[Iterator[bytes]]:
        """Yields the blocks of each tree of the shard whose slices were just read."""
        while isinstance(self._next, TreeHead):
            yield (framed[FRAME.size :] for framed in self._slices())

    def _slices(self) -> Iterator[bytes]:
        while (framed := self._frame()) != _EMPTY:
            yield framed
        self._go_on()  # at once: if the node could not read the rest of this shard, it says so here

    def _go_on(self) -> None:
        """Reads the head of the next part. Raises BadBackup if that reports the writer's failure."""
        self._expected = End(self.bytes, self._digest.hexdigest())
        self._next = _decode(self._payload(), Section | TreeHead | End)
        if isinstance(self._next, End) and self._next.failure:
            raise BadBackup(f"the node could not finish this backup: {self._next.failure}. Take a new one")

    def _payload(self) -> bytes:
        return self._frame()[FRAME.size :]

    def _frame(self) -> bytes:
        """Reads the next frame, and checks its length and checksum."""
        at = self.bytes
        head = self._read(FRAME.size)
        size, _ = FRAME.unpack(head)
        if size > PEER_FRAME_BYTES_MAX or not is_intact(framed := head + self._read(size)):
            raise BadBackup(f"the backup is damaged at byte {at}: use another one, or `riverbus salvage`")
        return framed

    def _read(self, size: int) -> bytes:
        data = self._file.read(size)
        while len(data) < size and (more := self._file.read(size - len(data))):  # a pipe may give less than asked for
            data += more
        self.bytes += len(data)
        self._digest.update(data)
        if len(data) < size:
            raise BadBackup(f"the backup is truncated after {self.bytes} bytes: copy it again, or use another one")
        return data


def _decode(payload: bytes, part: Any, complaint: str = "a part of the backup is damaged") -> Any:
    try:
        return msgspec.json.decode(payload, type=part)
    except msgspec.MsgspecError as error:
        raise BadBackup(f"{complaint}: {error}") from None


# --- states -----------------------------------------------------------------------------------------------------------


class ReadShard(NamedTuple):
    machine: StateMachine
    newest_on_disk: MessageId  # the highest id of its disk channels


def states(reader: BackupReader, volume: Volume | None = None) -> Iterator[tuple[Section, StateMachine]]:
    """Yields the state of each shard, one after the other.

    By default its trees are in memory. Raises BadBackup, OSError.
    """
    for section, slices in reader.sections():
        machine = read_shard(section, slices, reader.trees(), volume or Volume.in_memory(0)).machine
        yield section, machine
        while machine.release_some():
            pass


def read_shard(
    section: Section, slices: Iterable[bytes], rows: LiveRows = (), volume: Volume | None = None
) -> ReadShard:
    """Builds a shard's state from its part of a backup.

    Without a volume the rows are only checked, and the state has just their totals. Raises BadBackup, OSError.
    """
    try:
        restore = fed_with(slices, volume)
        newest = ID_MIN if restore.archive is None else import_live_rows(restore.archive, rows, volume)
        machine = restore.finish()
    except DamagedSnapshot as error:
        raise BadBackup(f"shard {section.shard} is damaged: {error}") from None
    if machine.applied_index != section.index:
        raise BadBackup(
            f"shard {section.shard} is damaged: it is at entry {machine.applied_index}, not {section.index}"
        )
    return ReadShard(machine, newest)


def disk_bytes_of(*machines: StateMachine) -> int | msgspec.UnsetType:
    """Estimates the disk space that these shards take after a restore.

    Files also have dead rows, and the stored size is uncompressed.
    """
    total = 0
    for machine in machines:
        file_bytes = sum(tree.bytes for _, tree in trees_in(machine.catalog.archive))
        total += min(file_bytes, machine.store.stored_bytes)
    return total or msgspec.UNSET


def slices_of(machine: StateMachine) -> Iterator[bytes]:
    """Yields the slices of a snapshot of a state that nothing changes meanwhile."""
    writer = machine.begin_snapshot()
    while (framed := writer.next_slice(SNAPSHOT_CHUNK_BYTES)) is not None:
        if framed:
            yield framed


def sound(slices: Iterable[bytes], shard: int) -> Iterator[bytes]:
    """Yields the slices of a stored snapshot, and checks each. Raises OSError if one is damaged."""
    for framed in slices:
        if not is_intact(framed):
            raise OSError(f"the snapshot of shard {shard} is damaged on this node's disk")
        yield framed
