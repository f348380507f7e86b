"""A presence member's signed data, in the forms that the log stores and that web clients get.

It stays JSON all the way: `{"user_id":ID,"user_info":ANYTHING}`.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING

import msgspec

from riverbus import limits
from riverbus.messages.pusher import decode_json

if TYPE_CHECKING:
    from riverbus.core.model.presence import Present

_MIDDLE = b',"user_info":'  # within JSON text the quotes would have a backslash


class _Signed(msgspec.Struct):
    """`channel_data`, as an app's backend signs it."""

    user_id: int | str
    user_info: msgspec.Raw = msgspec.Raw(b"null")


_signed = msgspec.json.Decoder(_Signed)
_ids: msgspec.json.Decoder[int | str] = msgspec.json.Decoder(int | str)


def read_member(channel_data: str) -> tuple[bytes, bytes]:
    """The member's id and info. Raises ValueError, which says what is wrong."""
    try:
        signed = decode_json(_signed, channel_data)
    except RecursionError:
        raise ValueError("channel_data is nested too deeply") from None
    return member_of(signed.user_id, signed.user_info)


def member_of(user_id: int | str, user_info: msgspec.Raw) -> tuple[bytes, bytes]:
    """Like `read_member`, for values that are decoded already."""
    member = str(user_id)
    if not 0 < len(member) <= limits.WEB_USER_LENGTH_MAX:
        raise ValueError(f"a user's id has 1 to {limits.WEB_USER_LENGTH_MAX} characters")
    info = b'{"user_id":%b%b%b}' % (msgspec.json.encode(user_id), _MIDDLE, bytes(user_info))
    if len(info) > limits.WEB_USER_BYTES_MAX:
        raise ValueError(f"what is said of a user has at most {limits.WEB_USER_BYTES_MAX} bytes")
    return member.encode(), info


def parts_of(info: bytes) -> tuple[msgspec.Raw, msgspec.Raw]:
    """`user_id` and `user_info`, as JSON."""
    user_id, _, user_info = info[len(b'{"user_id":') : -1].partition(_MIDDLE)
    return msgspec.Raw(user_id), msgspec.Raw(user_info or b"null")


@lru_cache(16_384)
def _listed(member: bytes, info: bytes) -> tuple[bytes, bytes]:
    """The id, and the `id:info` pair, as JSON. Cached, because each change rebuilds a channel's whole list."""
    user_id, user_info = parts_of(info)
    return bytes(user_id), b"%b:%b" % (msgspec.json.encode(member.decode()), bytes(user_info))


def id_of(info: bytes) -> int | str:
    return _ids.decode(parts_of(info)[0])


def list_of(members: Mapping[bytes, Present]) -> msgspec.Raw:
    """The list of members that a client gets when it subscribes."""
    parts = [_listed(member, present.info) for member, present in members.items()]
    ids, infos = b",".join([user_id for user_id, _ in parts]), b",".join([info for _, info in parts])
    return msgspec.Raw(b'{"presence":{"ids":[%b],"hash":{%b},"count":%d}}' % (ids, infos, len(parts)))
