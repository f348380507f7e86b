"""What a follower and a leader say about forwarded scripts: the bodies of `ScriptRequest` and `ScriptOutcome`."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias, TypeVar

import msgspec
from xxhash import xxh3_128_digest

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.commands import Eval
from riverbus.core.access.rules import User, bytes_of
from riverbus.core.access.users import Users

Body = TypeVar("Body")
UserStamp: TypeAlias = tuple[int, int, bytes]  # its creation, its version, and a digest of its rights


class Request(msgspec.Struct, array_like=True, gc=False):
    """Consecutive scripts of one connection. They all take effect in one entry, or none does."""

    connection: int
    user: str
    user_stamp: UserStamp
    protocol: Literal[2, 3]
    scripts: Annotated[list[Eval], msgspec.Meta(min_length=1, max_length=limits.SCRIPT_FORWARD_MAX)]


class Outcome(msgspec.Struct, array_like=True, gc=False):
    """A request has ended without any effect. If it has no `replies`, its scripts have to run at their own node."""

    replies: tuple[bytes, ...] = ()
    stopped_at: int | None = None  # the script that is the reason
    error: bytes = b""  # if that was aborted: its reply


encode = msgspec.msgpack.Encoder().encode
REQUESTS, OUTCOMES = msgspec.msgpack.Decoder(Request), msgspec.msgpack.Decoder(Outcome)


def decode(decoder: msgspec.msgpack.Decoder[Body], data: bytes) -> Body:
    """Raises BadMessage."""
    try:
        return decoder.decode(data)
    except ValueError as error:
        raise BadMessage(f"forwarded scripts can't be read: {error}") from None


class UserStamps:
    """Two nodes judge a user's commands alike if they have the same stamp for it.

    Its version is not enough, because a configured user has none, and the configuration may differ between nodes.
    """

    def __init__(self, users: Users) -> None:
        self._users = users
        self._known: dict[str, tuple[User, UserStamp]] = {}

    def of(self, name: str) -> UserStamp | None:
        """None if there is no such user."""
        if (user := self._users.get(name)) is None:
            return None
        if (known := self._known.get(name)) is None or known[0] is not user:
            if len(self._known) >= limits.ACL_USERS_MAX:
                self._known.clear()
            rules = "\n".join([each.describe() for each in (user.root, *user.selectors)])
            known = self._known[name] = user, (user.created, user.version, xxh3_128_digest(bytes_of(rules)))
        return known[1]
