"""What nodes write to the log for the pages that are connected to them. No client can send these.

They are replicated, as the writing nouns of the other files are: their fields are plain, only ever added at the end,
with a default, and their order never changes.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import U64, Count, Name, Value, Word
from riverbus.commands.facts import AT_HOME, command

OCCUPANCY, MEMBERS, COUNTS = 1, 2, 4


class PresenceMember(NamedTuple):
    """A member that comes to a channel. `info` is JSON: what the member's app says of it.

    `hooks` says which webhooks the app wants of the channel: OCCUPANCY, MEMBERS, COUNTS (of its subscribers). A member
    without a name only makes the channel an occupied one.
    """

    channel: Name
    member: Name
    info: Value = b""
    hooks: Count = 0


@command("", log=97, work=lambda it: 1 + len(it.come) + len(it.gone), is_followed=True)
class PresenceUpdate(NamedTuple):
    """Members have come to one life of a node, or left it (core/state/presence.py).

    Reply: a `MemberChange` for each one that nobody held before, or that nobody holds any more.
    """

    origin: U64
    come: tuple[PresenceMember, ...] = ()
    gone: tuple[tuple[Name, Name], ...] = ()  # channel and member


@command("", log=98, is_followed=True)
class Dismiss(NamedTuple):
    """All pages of a user must go, on whatever node. `user` is the user's own channel. Reply: 1."""

    user: Name


class Hook(NamedTuple):
    """An event for webhooks. `more` is a JSON object with its fields other than `name` and `channel`."""

    name: Word
    channel: Name
    more: Value = b"{}"


@command("", log=99, work=lambda it: 1 + len(it.hooks) // 2, is_followed=True)
class QueueHooks(NamedTuple):
    """Queues hooks for events that a node has seen. Reply: how many wait."""

    hooks: tuple[Hook, ...]


@command("", log=100, frees_space=True, work=lambda it: 1 + len(it.numbers) // 2)
class HooksSent(NamedTuple):
    """These hooks need not be posted any more. Reply: how many of them were waiting."""

    numbers: tuple[Count, ...]


@command("", log=120, level=AT_HOME, work=lambda it: 1 + len(it.hooks) // 2, is_followed=True)
class HooksSeen(NamedTuple):
    """Like `QueueHooks`, but it may be written again: each life of a node numbers these, and each number counts once.

    Reply: how many were queued, or 0.
    """

    origin: U64
    sequence: Count
    hooks: tuple[Hook, ...]


@command("", log=121, level=AT_HOME, work=lambda it: 1 + len(it.counts) // 2, is_followed=True)
class CountSubscribers(NamedTuple):
    """The subscriber counts of channels whose app wants to know them. Reply: how many of the counts are new."""

    counts: tuple[tuple[Name, Count], ...]


@command("", log=122, level=AT_HOME)
class WebClientOpen(NamedTuple):
    """A page that resumes by its name has connected (core/state/web_offsets.py).

    `mark` is for one that nobody remembers. Reply: the page's `Place`, or None if there was no room for it.
    """

    web_client: Name
    socket: Name
    origin: U64
    mark: tuple[Count, ...]


@command("", log=123, level=AT_HOME)
class WebClientLeft(NamedTuple):
    """A page's connection is gone. Without `mark` all stays as `WebClientOpen` found it.

    Reply: 1 if it has no newer one.
    """

    web_client: Name
    socket: Name
    mark: tuple[Count, ...] = ()
    digests: tuple[Count, ...] | None = None


@command("", log=124, level=AT_HOME)
class WebClientsAt(NamedTuple):
    """All pages of a node's life that were opened up to `number` have come as far as `mark`. Reply: 1."""

    origin: U64
    number: Count
    mark: tuple[Count, ...]


@command("", log=125, level=AT_HOME, work=lambda it: 1 + len(it.web_clients), is_followed=True)
class WebClientsLost(NamedTuple):
    """A life of a node is over, and these were its pages. Reply: how many of them have no other node yet."""

    origin: U64
    web_clients: tuple[Name, ...]
