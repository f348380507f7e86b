"""Encodes the replies to HTTP writes and to writers' requests, in the format that `written_of` decodes."""

from __future__ import annotations

from riverbus.commands import StreamVerdict, pack_mark, pack_mark_and_ttl, pack_written
from riverbus.core.state.keys.key import OF_XADD, StreamKey
from riverbus.messages import ErrorReply, MessageId
from riverbus.messages.http_streams import NO_MARK

NO_PRODUCER = 0, 0


def written(
    key: StreamKey, tail: MessageId, verdict: StreamVerdict, numbers: tuple[int, int], ttl_ms: int = 0
) -> bytes:
    """Packs the result of a write: its verdict, the id that it ends at, and the producer's numbers."""
    reply = pack_written(verdict, (key.http or OF_XADD).is_closed, *tail, *numbers)
    if ttl_ms:
        return reply + pack_mark_and_ttl(NO_MARK if key.marking is None else key.marking.mark_at(tail), ttl_ms)
    return reply if key.marking is None else reply + pack_mark(key.marking.mark_at(tail))


def without_stream(error: ErrorReply | None) -> bytes:
    return verdict_alone(StreamVerdict.ABSENT if error is None else StreamVerdict.OTHER_TYPE)


def verdict_alone(verdict: StreamVerdict) -> bytes:
    return pack_written(verdict, False, 0, 0, *NO_PRODUCER)
