"""Computes the replies to reads whose results the leader left out of the log.

The leader runs a *sequence* (consecutive commands of one connection) on a draft, and normally logs the resulting writes
together with the replies. If a read has a large reply, the entry contains the read and its position among the writes
instead. Only the client's node runs this *deferred read*, after executing the writes that precede the position. The
read therefore sees the same data as it did on the draft, even if the leader has changed since.

Because the leader has already run the read, the limits of a draft bound the read's work and reply size. No replicated
state depends on a deferred read: the running hash covers the entry, but not these replies.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.commands import LoggedRead, PartialAnswers
from riverbus.core.state.entries import Batch
from riverbus.core.state.execute import query
from riverbus.core.state.failed_operations import NOT_BUGS
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ErrorReply, Reply, unreadable


def own_reads(space: Keyspace, batches: Sequence[Batch]) -> list[LoggedRead]:
    """Returns the deferred reads of this node's clients, in the order in which the leader ran them."""
    origin = space.uses.origin
    answers = [op for batch in batches if batch.origin == origin for op in batch.ops if type(op) is PartialAnswers]
    return [reply for each in answers for reply in each.replies if type(reply) is LoggedRead]


def run_read(space: Keyspace, read: LoggedRead) -> Reply:
    """Returns the reply to a read at the time of its entry. A damaged file or a bug fails only the read."""
    try:
        return query(space, read.command, space.entry.time_ms)
    except OSError as error:
        return ErrorReply(f"ERR {unreadable(str(error))}")
    except NOT_BUGS:
        raise
    except Exception as error:  # noqa: BLE001 - the read has changed nothing
        return space.entry.fail_read(read.command, error)
