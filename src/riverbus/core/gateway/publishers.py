"""Finds the ids of what a gateway's clients have published, for its journal. `riverbus explain` names them by these."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus.core.journal.pages import RUN


def runs_of(channel: bytes, result: object) -> Iterator[bytes]:
    """The records for the result of BUS.PUBLISH or BUS.PUBLISHRUN. A refused message has the id 0-0."""
    ids = result if type(result) is list else [result]
    first, last = _id_of(ids[0]), _id_of(ids[-1])
    if first[0] and last == (first[0], first[1] + len(ids) - 1):
        yield RUN.pack(hash(channel), *first, len(ids), 0, 0)
    else:
        yield from [RUN.pack(hash(channel), *_id_of(each), 1, 0, 0) for each in ids]


def _id_of(reply: object) -> tuple[int, int]:
    if type(reply) is not bytes:
        return 0, 0
    ms, _, seq = reply.partition(b"-")
    return int(ms), int(seq)
