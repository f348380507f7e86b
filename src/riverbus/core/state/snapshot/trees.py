"""Exports the LSM trees that a snapshot refers to, either for a peer or for a backup.

A peer receives each tree complete and under its original ID, so that the peer can skip the trees that it already has.

A backup contains only live rows, so it includes no erased data. The filtered trees receive new IDs, because they would
return wrong results if they were combined with a different catalog.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from riverbus._native import Archive, Export, Import, Tree, Volume
from riverbus.core.state.snapshot.archive_records import ARCHIVE, ArchiveRestore, Manifest, decode_archive
from riverbus.core.state.snapshot.writer import FRAME, RECORD, DamagedSnapshot, is_intact
from riverbus.messages import MessageId

LiveRows = Iterable[Iterable[bytes]]  # the blocks of the catalog, and then those of each segment
_NO_TREES: Manifest = (0, 0, [], [])


def manifest_of(slices: Iterable[bytes]) -> Manifest:
    """Returns the manifest of the trees that a snapshot names.

    Reads no more than the first two records. Raises OSError.
    """
    data = b""
    for framed in slices:
        if not is_intact(framed):
            break
        data += framed[FRAME.size :]
        if len(data) < RECORD.size:
            continue
        _, head_size = RECORD.unpack_from(data)
        start = 2 * RECORD.size + head_size  # of the second record's payload
        if len(data) < start:
            continue
        kind, size = RECORD.unpack_from(data, start - RECORD.size)
        if kind != ARCHIVE:
            return _NO_TREES
        if len(data) >= start + size:
            return decode_archive(data[start : start + size])[0]
    raise OSError("the snapshot is damaged on this node's disk")


def archive_of(slices: Iterable[bytes], volume: Volume) -> Archive:
    """Opens the trees of a snapshot, which then stay even if it is replaced. Raises OSError."""
    archive = Archive(volume)
    archive.open(manifest_of(slices))
    return archive


def trees_in(archive: Archive) -> list[tuple[bool, Tree]]:
    """Returns all trees of an archive, each with whether it is a segment."""
    return [(False, tree) for tree in archive.layers] + [(True, tree) for tree in archive.segments]


def live_rows(archive: Archive) -> Iterator[Export]:
    """Yields an export of the live rows of the catalog, and then one for each segment.

    It uses the trees that the archive has when the iteration begins. Raises OSError.
    """
    if archive.layers:
        yield Export.live_catalog(archive)
        for segment in archive.segments:
            yield Export.live_messages(archive, segment)


def import_live_rows(restore: ArchiveRestore, rows: LiveRows, volume: Volume | None) -> MessageId:
    """Gives the restore new trees, and returns the highest id in them. Without a volume the rows are only checked.

    Raises DamagedSnapshot, OSError.
    """
    _, _, layers, segments = restore.manifest
    expected = [(False, (layers[0][1][0], layers[-1][1][1])), *((True, each) for _, each in segments)] if layers else []
    taking = Import(volume)
    rest = iter(rows)
    try:
        trees = [(is_segment, taking.tree(is_segment, flushes, next(rest, ()))) for is_segment, flushes in expected]
    except ValueError as error:
        if type(error) is not ValueError:  # it is the reader's own
            raise
        raise DamagedSnapshot(str(error)) from None
    announced = restore.totals.channels, restore.totals.messages, restore.totals.bytes
    if taking.counts != announced:
        raise DamagedSnapshot(f"its history holds {taking.counts} where {announced} were announced")
    if not taking.is_balanced or next(rest, None) is not None:
        raise DamagedSnapshot("the rows of its history do not belong together")
    restore.replace_trees(trees)
    return MessageId(*taking.newest)
