"""Replies and deliveries as bytes, in RESP2 and RESP3 (`ReplyEncoder` in core/ports/interfaces.py).

native/src/resp/replies.rs does the encoding. Sessions whose encoders have the same `key` share the bytes of a delivery:
`deliver` runs once for a run of messages, not once for each subscriber.

docs/reference/protocol-extensions.md describes what subscribers get. A gap is an ordinary message on the channel
`__riverbus__:gap`, so a library that knows nothing of Riverbus shows it like any other. BUS.SUBSCRIBE has pushes of its
own.
"""

from __future__ import annotations

from typing import Self

from riverbus import messages
from riverbus._native import RespEncoder
from riverbus.commands import Pairs
from riverbus.commands.databases import OTHERS
from riverbus.limits import STORED_PREFIX_BYTES
from riverbus.messages import NULL_ARRAY, MessageId, Push
from riverbus.wire.redis.parsing import GAP_CHANNEL

_REPLY_TYPES = (  # the most frequent first
    int, bytes, MessageId, messages.Status, list, tuple, messages.Several, Pairs, messages.Entries, messages.EntryRun,
    type(None), messages.Repeated, messages.RunIds, messages.Encoded, messages.EncodedArray, messages.ErrorReply, Push,
    str, dict, bool, float, frozenset, messages.Members, messages.Verbatim, messages.Constant,
    messages.Fields, messages.Couples,
)  # fmt: skip


class Resp2Encoder(RespEncoder):
    """RESP2: https://redis.io/docs/latest/develop/reference/protocol-spec/"""

    __slots__ = ()
    key = "resp2"

    def __new__(cls) -> Self:
        return super().__new__(cls, cls.key == "resp3", _REPLY_TYPES, NULL_ARRAY, (OTHERS, STORED_PREFIX_BYTES))

    def gap(self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId) -> bytes:
        """Some of the messages in (after, until] are gone for ever."""
        if space == "bus":
            return self.encode(Push((b"bus.gap", channel, after, until)))
        payload = b"%b %b %b" % (channel, after.to_bytes(), until.to_bytes())
        return self.deliver(space, GAP_CHANNEL, pattern, until, (payload,))


class Resp3Encoder(Resp2Encoder):
    """RESP3: https://github.com/redis/redis-specifications/blob/master/protocol/RESP3.md"""

    __slots__ = ()
    key = "resp3"


ENCODERS = Resp2Encoder(), Resp3Encoder()  # for the replies that scripts get
