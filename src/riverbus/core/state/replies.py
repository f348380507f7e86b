"""Defines the replies to key commands: errors in Redis's wording, and replies that contain messages.

Every replica applies a command, but only the node whose client is waiting needs the reply. A reply that contains
messages is therefore `Deferred`. Applying the entry only locates the immutable pieces of history that contain the
messages, and the client's node renders the reply from those pieces.

`Deferred.effect` is the part of the reply that is included in the running hash, which replicas compare to detect
divergence.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import final
from zlib import crc32

import msgspec

from riverbus import limits
from riverbus.commands import name_in_database
from riverbus.core.model.levels import LARGE_WRITES
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.model.shortages import OF_APP, OUT_OF_MEMORY, TOO_MANY_PRODUCERS
from riverbus.core.state.entries import message_fields
from riverbus.messages import NULL_ARRAY, ErrorReply, Message, Reply

WRONG_TYPE = ErrorReply("WRONGTYPE Operation against a key holding the wrong kind of value")
SETID_TOO_LARGE = ErrorReply("ERR the last ID of a stream of more than 64 MiB on disk can't be lowered")
NO_SUCH_KEY = ErrorReply("ERR no such key")
STREAM_NOT_COPIED = ErrorReply("ERR Riverbus cannot COPY a stream: read it with XRANGE, and add its entries with XADD")
SAME_OBJECT = ErrorReply("ERR source and destination objects are the same")
BUSY_KEY = ErrorReply("BUSYKEY Target key name already exists.")
BAD_DATA_FORMAT = ErrorReply("ERR Bad data format")
BUSY_GROUP = ErrorReply("BUSYGROUP Consumer Group name already exists")
NO_KEY_FOR_GROUP = ErrorReply(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option "
    "to create an empty stream automatically."
)
ID_TOO_SMALL = ErrorReply("ERR The ID specified in XADD is equal or smaller than the target stream top item")
ID_ZERO = ErrorReply("ERR The ID specified in XADD must be greater than 0-0")
EXHAUSTED = ErrorReply("ERR The stream has exhausted the last possible ID, unable to add more items")
STREAM_CLOSED = ErrorReply("ERR the stream is closed, and takes no more entries")
SETID_BELOW_DELETED = ErrorReply("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
SETID_BELOW_GIVEN_DELETED = ErrorReply(
    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
)
SETID_BELOW_TOP = ErrorReply("ERR The ID specified in XSETID is smaller than the target stream top item")
SETID_ADDED_BELOW_LENGTH = ErrorReply(
    "ERR The entries_added specified in XSETID is smaller than the target stream length"
)
NOT_AN_INTEGER = ErrorReply("ERR value is not an integer or out of range")
NOT_A_FLOAT = ErrorReply("ERR value is not a valid float")
OVERFLOW = ErrorReply("ERR increment or decrement would overflow")
TOO_LONG = ErrorReply("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
TOO_MANY_GROUPS = ErrorReply("ERR too many groups of one stream")
TOO_MANY_CONSUMERS = ErrorReply("ERR too many consumers of one group: see XGROUP DELCONSUMER")
TOO_MANY_ELEMENTS = ErrorReply(f"ERR too many elements in one key: the limit is {limits.COLLECTION_ELEMENTS_MAX}")
_POP_TOO_LARGE = "ERR the count is too large: the limit is {} elements or {} bytes"
POP_TOO_LARGE = ErrorReply(_POP_TOO_LARGE.format(limits.POPPED_ELEMENTS_MAX, limits.POPPED_BYTES_MAX))
PICK_TOO_LARGE = ErrorReply(_POP_TOO_LARGE.format(limits.PICKED_ELEMENTS_MAX, limits.POPPED_BYTES_MAX))
STORE_TOO_LARGE = ErrorReply(
    f"ERR the sources are too large to store their result: the limit is {limits.COMBINED_ELEMENTS_MAX} members "
    f"or {limits.COMBINED_BYTES_MAX} bytes"
)
RESULT_TOO_LARGE = ErrorReply(f"ERR the result is too large: the limit is {limits.COMBINED_MEMORY_MAX} bytes of memory")
BITOP_TOO_LARGE = ErrorReply(f"ERR the sources are too large: the limit is {limits.BITOP_BYTES_MAX} bytes in all")
TOO_MUCH_WORK = ErrorReply(
    f"ERR a transaction or a script can do as much work as {limits.TRANSACTION_WORK_MAX} small writes, and one command "
    f"as much as {limits.COMMAND_WORK_MAX}. The stored data that they read or search counts"
)
NO_ROOM_FOR_REPLIES = ErrorReply("OOM the replies of other transactions fill the memory at this moment: try again")
NO_FREQUENCY = ErrorReply(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching "
    "between policies at runtime LRU and LFU data will take some time to adjust."
)
FORGOTTEN = ErrorReply(
    "UNKNOWN the sequence is older than the idempotency window: the message may be in the channel already"
)
# A write with one of these refuses its whole transaction or script.
LIMIT_ERRORS = (
    TOO_LONG,
    TOO_MANY_GROUPS,
    TOO_MANY_CONSUMERS,
    TOO_MANY_PRODUCERS,
    TOO_MANY_ELEMENTS,
    POP_TOO_LARGE,
    STORE_TOO_LARGE,
    BITOP_TOO_LARGE,
    PICK_TOO_LARGE,
    TOO_MUCH_WORK,
)
ENTRY_BYTES = 48  # about the bytes that an entry takes in a reply, without its fields


@final
class Deferred(msgspec.Struct, gc=False):
    """A reply that is made only at the node whose client waits for it.

    `render` makes the reply, and is called once at most. Nothing that it refers to may change.
    """

    render: Callable[[], Reply]
    effect: tuple[int, ...]
    size: int = 0  # about the bytes of the messages in the reply


Outcome = Reply | Deferred


def _unencodable(value: object) -> object:
    assert value is NULL_ARRAY, f"{value!r} is no reply"
    return None


_encode = msgspec.msgpack.Encoder(enc_hook=_unencodable).encode
_OUT_OF_MEMORY = ErrorReply("OOM command not allowed when used memory > 'shard_bytes_max'.")  # the original text


def effect_of(outcome: Outcome) -> tuple[int, ...]:
    """Returns the numbers that stand for an outcome in the running hash.

    They never change, because nodes of two releases compare the hash.
    """
    if isinstance(outcome, Deferred):
        return outcome.effect
    if outcome is OUT_OF_MEMORY or (type(outcome) is ErrorReply and outcome.text.startswith(OF_APP)):
        outcome = _OUT_OF_MEMORY
    try:
        return (crc32(_encode(outcome)),)
    except UnicodeEncodeError:  # an error's text may have a name that is no UTF-8
        return (crc32(ascii(outcome).encode()),)


def together(outcomes: Sequence[Outcome]) -> Deferred:
    """Combines outcomes into one deferred array."""
    if Deferred not in map(type, outcomes):
        return Deferred(partial(list, outcomes), (len(outcomes),))
    effect = [number for outcome in outcomes if type(outcome) is Deferred for number in outcome.effect]
    return Deferred(partial(_render, outcomes), (len(outcomes), *effect))


def _render(outcomes: Sequence[Outcome]) -> Reply:
    found: list[Reply] = []
    room = limits.OUTBOX_REPLIES_BYTES_MAX
    for outcome in outcomes:
        if type(outcome) is Deferred:
            found.append(outcome.render() if room >= 0 else REPLY_TOO_LARGE)
            room -= outcome.size  # as in a rehearsal, so that an admitted transaction loses no reply
        else:
            found.append(outcome)
    return found


def text(name: bytes) -> str:
    """Returns a name as part of an error's text."""
    return name_in_database(name).decode("utf-8", "surrogateescape").replace("\r", " ").replace("\n", " ")


def no_group(key: bytes, group: bytes) -> ErrorReply:
    return ErrorReply(f"NOGROUP No such key '{text(key)}' or consumer group '{text(group)}'")


def no_group_in_key(key: bytes, group: bytes) -> ErrorReply:
    return ErrorReply(f"NOGROUP No such consumer group '{text(group)}' for key name '{text(key)}'")


def no_group_to_read(key: bytes, group: bytes) -> ErrorReply:
    return ErrorReply(
        f"NOGROUP No such key '{text(key)}' or consumer group '{text(group)}' in XREADGROUP with GROUP option"
    )


def pop_too_large(level: int) -> ErrorReply:
    """Returns the error for a pop that is too large, as this level words it.

    The running hash covers the text, and so the limit in it.
    """
    return POP_TOO_LARGE if level >= LARGE_WRITES else PICK_TOO_LARGE


def invalid_expire(command: str) -> ErrorReply:
    return ErrorReply(f"ERR invalid expire time in '{command}' command")


def entry(message: Message) -> Reply:
    return [message.id.to_bytes(), message_fields(message.kind, message.body)]
