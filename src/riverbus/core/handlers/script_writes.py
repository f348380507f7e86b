"""Makes operations of the log from the writes that a script has rehearsed: one for each shard."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, NamedTuple

from riverbus.commands import Command, Publish, Transaction, XAdd, XDelEx, XSetId, XTrim
from riverbus.core.handlers.admission import admits_whole
from riverbus.core.handlers.parts import by_shard
from riverbus.core.state.rehearsal import ANY_RESULT
from riverbus.core.state.rules import NONE
from riverbus.messages import MessageId, Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session


class Write(NamedTuple):
    called: Command
    command: Command  # the same, but an XADD has the id that the script was told
    expected: int | None = None  # the digest of its result; None if the versions of its keys vouch for that


class Part(NamedTuple):
    shard: int
    noun: Transaction
    unconditional: Transaction  # the writes as they were called, whatever their results will be


def rehearsed(command: Command, reply: Reply, digest: int, published: Collection[bytes]) -> Write:
    """`published` are the script's keys to which it has published. Its rehearsal lacks these messages."""
    if not isinstance(command, XAdd | XDelEx | XSetId | XTrim) and "group" not in command._fields:
        return Write(command, command)
    if isinstance(command, XAdd) and isinstance(reply, bytes) and command.key not in published:
        ms, _, seq = reply.partition(b"-")
        return Write(command, command._replace(id=MessageId(int(ms), int(seq)), is_seq_auto=False), digest)
    return Write(command, command, ANY_RESULT if published else digest)


def parts_of(session: Session, writes: Sequence[Write]) -> tuple[list[Publish], dict[int, Part]]:
    """Publishes to channels that no log keeps; and the other writes by their shards, in order."""
    fleeting: list[Publish] = []
    shards: dict[int, list[Write]] = {}
    for write in writes:
        if isinstance(write.command, Publish) and session.backend.rule_of(write.command.channel).durability == NONE:
            fleeting.append(write.command)
            continue
        pieces = by_shard(session, write.command)
        for shard, piece in pieces.items():
            shards.setdefault(shard, []).append(write if len(pieces) == 1 else Write(piece, piece))
    parts = {}
    for shard, some in shards.items():
        called, commands, digests = zip(*some, strict=True)
        is_checked = any(digest is not None for digest in digests) and admits_whole(session)
        expected = tuple(digest or ANY_RESULT for digest in digests) if is_checked else ()
        parts[shard] = Part(shard, Transaction((), commands, expected), Transaction((), called))
    return fleeting, parts
