"""Closes streams and ends the attempts of their writers.

A reader must not mistake partial output for a complete result. If an attempt fails, is canceled or is abandoned, a JSON
stream therefore receives a final `streamError` entry. Streams of other content types receive no such entry, because it
would corrupt their data.

If the writer expects a retry, the stream first stays open under a lease that nobody renews. The stream is closed if
that lease expires before a new attempt starts.

Ending a stream is never rejected for lack of space, because readers must learn that a stream has ended even if a full
shard caused the failure.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus._native import Channel
from riverbus.commands import Hook, StreamIdle, StreamLapse, StreamProducer, WriterTerms, media_type
from riverbus.commands.fields import encode_fields
from riverbus.core.model.levels import EARLY_STOPS
from riverbus.core.state.channels.history import read_range
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import OF_XADD, StreamKey, WriterState
from riverbus.core.state.streams import http_producers
from riverbus.core.state.streams.append import append
from riverbus.core.state.streams.stream import Found, find
from riverbus.messages import XADD, Reply
from riverbus.messages.http_streams import END_HOOKS, FAILURES, JSON, OWN_ENDS, End

_ERROR_ENTRIES = {end: encode_fields([b"streamError", end.encode()]) for end in FAILURES}
_FAILURE_BY_ENTRY = {entry: end for end, entry in _ERROR_ENTRIES.items()}
_RETRY_LEASE = b"retry "  # no client's lease has a space
_NOBODY = WriterState(StreamProducer(b"", 0, 0), WriterTerms(b""), b"")  # holds the end of a stream without a writer


def stream_lapse(space: BaseKeyspace, command: StreamLapse) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found) or (writer := found.key.writer) is None:
        return 0
    is_meant = writer.producer.id == command.writer and writer.terms.lease == command.lease
    if not is_meant or not writer.has_lease:
        return 0
    if writer.end:  # no retry has come
        end_stream(space, found.key, writer, writer.end)
    else:
        space.notify_writer(found.key)
        fail_attempt(space, found.key, writer, "abandoned")
    return 1


def stream_idle(space: BaseKeyspace, command: StreamIdle) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return 0
    key, channel = found
    is_unchanged = key.created == command.incarnation and channel.last_id == command.tail
    if not is_unchanged or key.writer is not None or (key.http or OF_XADD).is_closed:
        return 0
    nobody = replace(_NOBODY, hook_channel=command.hook_channel, messages=channel.length)
    end_stream(space, key, nobody, "abandoned")
    return 1


def close(space: BaseKeyspace, key: StreamKey, closer: StreamProducer | None) -> None:
    """Closes a stream for anybody but its writer. If it has one, that is a Stop."""
    if key.writer is not None:
        space.notify_writer(key)
        _record_end(space, key, key.writer, "stopped")
    _close(space, key, closer)


def stop(space: BaseKeyspace, found: Found) -> None:
    """Closes a stream by a request that does nothing else. That is a Stop too if nobody has begun to write it."""
    key, channel = found
    awaits_writer = key.writer is None and not channel.added and not key.groups  # a writer by XADD claims by a group
    if awaits_writer and space.level >= EARLY_STOPS:
        end_stream(space, key, _NOBODY, "stopped")
    else:
        close(space, key, None)


def fail_attempt(space: BaseKeyspace, key: StreamKey, writer: WriterState, failure: End) -> None:
    """Ends an attempt that has not succeeded, and the stream too unless a retry is expected."""
    terms = writer.terms
    if not terms.retry_ms:
        end_stream(space, key, writer, failure)
        return
    lease = b"%b%d %d" % (_RETRY_LEASE, space.entry.index, terms.retry_ms)
    waiting = terms._replace(lease=lease, lease_ms=terms.retry_ms)
    space.set_writer(key, replace(writer, terms=waiting, end=failure))


def end_stream(space: BaseKeyspace, key: StreamKey, writer: WriterState, end: End) -> None:
    """Closes a stream with the end of its last attempt."""
    is_json = media_type((key.http or OF_XADD).content_type) == JSON  # an error would corrupt other bytes
    if end in FAILURES and is_json:
        with space.entry.admitted():
            append(space, key.name, XADD, (_ERROR_ENTRIES[end],))
    _record_end(space, key, writer, end)
    _close(space, key, None)


def reported_failure(channel: Channel) -> End:
    """Returns the failure that a stream's last entry reports, or the empty string. It may need the disk."""
    last = read_range(channel, -1, channel.last_id, channel.last_id, 1)
    return _FAILURE_BY_ENTRY.get(last[0].body, "") if last else ""


def _record_end(space: BaseKeyspace, key: StreamKey, writer: WriterState, end: End) -> None:
    """Stores how the stream has ended, frees its lease, and queues the webhook."""
    space.set_writer(key, replace(writer, terms=writer.terms._replace(lease=b""), end=end))
    is_wanted = end not in OWN_ENDS or end in writer.hooked_ends
    if writer.hook_channel and is_wanted:
        details = b'{"attempt":%d,"messages":%d}' % (writer.attempt, writer.messages)
        space.queue_hook(Hook(END_HOOKS[end], writer.hook_channel, details))


def _close(space: BaseKeyspace, key: StreamKey, closer: StreamProducer | None) -> None:
    """Closes a stream, and forgets all its producers but the closer."""
    producers = () if closer is None else (closer,)
    space.set_http(key, replace(key.http or OF_XADD, is_closed=True, seq=None, producers=producers))
    http_producers.drop_table(space, key)
    space.event("t", "xclose", key.name)
