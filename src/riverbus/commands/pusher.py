"""What nodes write to the log for the web clients that are connected to them. No client can send these.

The log stores them, so their fields follow the rules in `__init__.py`.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

from msgspec import Meta

from riverbus.commands.bounds import U64, Count, Name, Value, Word
from riverbus.commands.facts import command
from riverbus.features import DATABASES_AND_SCRIPTS, HOOK_PROGRESS, SIGNED_IDS, TOKENS, WITHDRAWALS
from riverbus.limits import WEB_CHANNEL_LENGTH_MAX, WEB_USER_LENGTH_MAX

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
    """Members have joined or left at the node whose boot id is `origin` (core/state/presence.py).

    A member that is in both `gone` and `come` receives a new info, unless another node has the member too.

    Reply: a `MemberChange` for each member that was on no node before, or is on none now, and two for each new info.
    """

    origin: U64
    come: tuple[PresenceMember, ...] = ()
    gone: tuple[tuple[Name, Name], ...] = ()  # channel and member


@command("", log=98, is_followed=True)
class Dismiss(NamedTuple):
    """Disconnects all web clients of a user, on every node. `user` is the user's own channel. Reply: 1."""

    user: Name


# A full disk must not keep a stolen token alive.
@command("", log=254, level=TOKENS, frees_space=True, is_followed=True)
class RevokeTokens(NamedTuple):
    """Refuses the tokens that a user got up to this second (core/access/revocations.py). Reply: 1, or an error."""

    app_id: Word
    user: Annotated[str, Meta(max_length=WEB_USER_LENGTH_MAX)]
    until_s: Count


@command("", log=253, level=WITHDRAWALS, frees_space=True, is_followed=True)
class WithdrawAccess(NamedTuple):
    """Takes a channel from a user, or with the scope `*` everything (core/access/revocations.py).

    It holds for the present connections, and for the tokens up to this second. Reply: 1, or an error.
    """

    app_id: Word
    user: Annotated[str, Meta(max_length=WEB_USER_LENGTH_MAX)]
    until_s: Count
    scope: Annotated[str, Meta(min_length=1, max_length=WEB_CHANNEL_LENGTH_MAX)]


class Hook(NamedTuple):
    """An event for webhooks. `more` is a JSON object with its fields other than `name` and `channel`.

    In a shard's queue, the object is preceded by `TAG@TIME`, or at older levels by less (core/state/hooks.py).
    """

    name: Word
    channel: Name
    more: Value = b"{}"

    @property
    def tag(self) -> bytes:
        return self.more[: self.more.find(b"{")].partition(b"@")[0]

    @property
    def queued_ms(self) -> int | None:
        """The shard's steady time at which the event was queued, if the event has one."""
        time = self.more[: self.more.find(b"{")].partition(b"@")[2]
        return int(time) if time else None


@command("", log=99, work=lambda it: 1 + len(it.hooks) // 2, is_followed=True)
class QueueHooks(NamedTuple):
    """Queues hooks for events that a node has seen. Reply: how many wait."""

    hooks: tuple[Hook, ...]


@command("", log=100, frees_space=True, work=lambda it: 1 + len(it.numbers) // 2)
class HooksSent(NamedTuple):
    """Removes hooks that need not be posted any more. Reply: how many of them were waiting."""

    numbers: tuple[Count, ...]


@command("", log=105, level=HOOK_PROGRESS, frees_space=True, work=lambda it: 1 + it.rows // 2)
class HooksProgress(NamedTuple):
    """Records what a shard's next leader needs to continue the deliveries. Reply: as for `HooksSent`.

    `removed` has the hooks that no webhook needs any more. `partly_finished` says for other hooks, by webhook ID, which
    webhooks have accepted or given up the hook (True), and which also want it (False). True never changes to False.

    `outages` replaces the milliseconds for which each failing webhook has accepted nothing, unless it is None.
    """

    removed: tuple[Count, ...] = ()
    partly_finished: tuple[tuple[Count, dict[U64, bool]], ...] = ()
    outages: dict[U64, Count] | None = None

    @property
    def rows(self) -> int:
        return len(self.removed) + len(self.partly_finished)


@command("", log=120, level=DATABASES_AND_SCRIPTS, work=lambda it: 1 + len(it.hooks) // 2, is_followed=True)
class HooksSeen(NamedTuple):
    """Queues hooks, and is safe to retry: a node numbers these commands from its boot on, and each counts once.

    Reply: how many were queued, or 0.
    """

    origin: U64
    sequence: Count
    hooks: tuple[Hook, ...]


@command("", log=121, level=DATABASES_AND_SCRIPTS, work=lambda it: 1 + len(it.counts) // 2, is_followed=True)
class CountSubscribers(NamedTuple):
    """Records the subscriber counts of channels whose app wants to know them. Reply: how many of the counts are new."""

    counts: tuple[tuple[Name, Count], ...]


@command("", log=122, level=DATABASES_AND_SCRIPTS)
class WebClientOpen(NamedTuple):
    """A web client that resumes by its name has connected (core/state/web_offsets.py).

    An unknown client starts at `mark`. Reply: the client's `WebOffset`, or None if there was no room for it.
    """

    web_client: Name
    socket: Name
    origin: U64
    mark: tuple[Count, ...]


@command("", log=123, level=DATABASES_AND_SCRIPTS)
class WebClientLeft(NamedTuple):
    """A web client has disconnected.

    Without `mark`, the client never learned this socket ID, and its offset stays as `WebClientOpen` found it.

    Reply: 1 if the client has no newer connection.
    """

    web_client: Name
    socket: Name
    mark: tuple[Count, ...] = ()
    digests: tuple[Count, ...] | None = None


@command("", log=126, level=SIGNED_IDS)
class WebClientAdmitted(NamedTuple):
    """Replaces a web client's list of admissions to private channels (core/pusher/admissions.py).

    Reply: 1 if the client has no newer connection.
    """

    web_client: Name
    socket: Name
    admissions: Value


@command("", log=124, level=DATABASES_AND_SCRIPTS)
class WebClientsAt(NamedTuple):
    """The web clients of the boot `origin` that were opened up to `number` have all reached `mark`. Reply: 1."""

    origin: U64
    number: Count
    mark: tuple[Count, ...]


@command("", log=125, level=DATABASES_AND_SCRIPTS, work=lambda it: 1 + len(it.web_clients), is_followed=True)
class WebClientsLost(NamedTuple):
    """The process `origin` has ended, and these were its web clients.

    Reply: how many of them have no other node yet.
    """

    origin: U64
    web_clients: tuple[Name, ...]
