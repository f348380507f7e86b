"""Builds the member list that a Pusher client receives when it subscribes to a presence channel.

Encoding a large list at once would block the event loop, so a `MemberList` is built in steps while the channel
continues to change. At any time, the list contains the channel's first members as JSON, in the order in which they
joined. A member that leaves is removed, and a new member is added at the end, so each member is read only once.

A member's info is never decoded. It remains JSON of the form `{"user_id":ID,"user_info":ANYTHING}` throughout.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice

import msgspec

from riverbus import limits
from riverbus.core.model.presence import MemberChange, Present, members_between
from riverbus.core.pusher.subscribing import Answer

MIDDLE = b',"user_info":'  # within JSON text the quotes would have a backslash


class MemberList:
    __slots__ = ("_answer", "_ids", "_infos", "generation")

    def __init__(self, generation: int) -> None:
        """Makes an empty list.

        `generation` says how often the shard's state had been replaced. The list is void after the next time.
        """
        self.generation = generation
        self._ids: dict[bytes, bytes] = {}  # by member
        self._infos: dict[bytes, bytes] = {}  # by member: `"id":info`
        self._answer: Answer | None = None

    def on_changes(self, changes: Iterable[MemberChange]) -> None:
        self._answer = None
        for change in changes:
            if not change.has_come:
                self._ids.pop(change.member, None)
                self._infos.pop(change.member, None)

    def extend(self, members: Mapping[bytes, Present]) -> bool:
        """Encodes a bounded number of further presence members into the list. True if it then has all `members`."""
        if self._answer is not None:
            return True
        known = len(self._ids)
        found = members_between(members, max(0, known - 1), known + limits.PRESENCE_READ_MAX)
        if known and not (found and found[0][0] == next(reversed(self._ids))):
            # An entry has removed members, and `on_changes` has yet to follow.
            self._ids.clear()
            self._infos.clear()
            return False
        for member, present in found:
            self._ids[member], self._infos[member] = _listed(member, present.info)
        return len(self._ids) == len(members)

    def is_among_first(self, member: bytes, count: int) -> bool:
        return member in islice(self._ids, count)

    def answer(self, members: Mapping[bytes, Present], member: bytes, info: bytes) -> Answer:
        """Returns the subscription reply that lists a presence channel's members, with `info` for the client's own.

        Others may see an older info of the same user. All clients with the logged info share one answer.
        """
        while not self.extend(members):
            pass
        present = members.get(member)
        if present is None or present.info != info:
            own_id, own_info = _listed(member, info)
            return _answer_of(self._ids | {member: own_id}, self._infos | {member: own_info})
        if self._answer is None:
            self._answer = _answer_of(self._ids, self._infos)
        return self._answer


def parts_of(info: bytes) -> tuple[bytes, bytes]:
    """Returns `user_id` and `user_info`, as JSON."""
    user_id, _, user_info = info[len(b'{"user_id":') : -1].partition(MIDDLE)
    return user_id, user_info or b"null"


def _listed(member: bytes, info: bytes) -> tuple[bytes, bytes]:
    """Returns the id, and the `id:info` pair, as JSON."""
    user_id, user_info = parts_of(info)
    return user_id, b"%b:%b" % (msgspec.json.encode(member.decode()), user_info)


def _answer_of(ids: dict[bytes, bytes], infos: dict[bytes, bytes]) -> Answer:
    parts = b",".join(ids.values()), b",".join(infos.values()), len(ids)
    return Answer(msgspec.Raw(b'{"presence":{"ids":[%b],"hash":{%b},"count":%d}}' % parts))
