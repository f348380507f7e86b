"""What a client may ask about its own connection and about other clients.

A command that a protocol can answer by itself comes as `Answered` (ECHO) or, where that takes work, as `Described`
(COMMAND).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from riverbus.commands.facts import Command, Order, command
from riverbus.messages import Reply


@command(lambda it: it.command or "unknown")
class Answered(NamedTuple):
    """A command whose reply is known already, such as an unknown one, one with a wrong arity, or ECHO.

    `command` is the full name ("echo", "client|list") of a command whose arity is right, and so runs like others (not
    before AUTH, queued in MULTI, refused to a RESP2 subscriber); "" if there is none: answered whatever the state.
    """

    reply: Reply
    command: str = ""
    is_over_limit: bool = False  # a limit of the bus refuses it, and with it a whole transaction or script


@command(cost_us=500)
class Described(NamedTuple):
    """A command that the protocol's own tables answer, such as COMMAND or ACL CAT.

    `make(*arguments)` gives the reply, once the command is run.

    So it costs nothing when the command is refused, and takes no room while the command waits.
    """

    make: Callable[..., Reply]
    arguments: tuple[object, ...]
    command: str


@command("malformed", needs_no_auth=True, is_for_subscribers=True, is_immediate=True)
class Malformed(NamedTuple):
    """Input that breaks the protocol. The peer gets `reply` after all earlier ones, and its connection is closed."""

    reply: Reply


class Traced(NamedTuple):
    """A command with its raw arguments. It is made while some connection monitors, and never goes into a log."""

    arguments: list[bytes]
    command: Command


@command("hello", Order.ALONE, needs_no_auth=True)
class Hello(NamedTuple):
    version: int | None  # 2, 3, or None to keep
    user: bytes | None
    password: bytes | None
    name: bytes | None


@command("auth", Order.ALONE, needs_no_auth=True)
class Auth(NamedTuple):
    user: bytes | None  # None: the default user
    password: bytes


@command("ping", is_for_subscribers=True)
class Ping(NamedTuple):
    text: bytes | None = None


@command("quit", needs_no_auth=True, is_for_subscribers=True, is_immediate=True)
class Quit(NamedTuple): ...


@command("reset", Order.ALONE, needs_no_auth=True, is_for_subscribers=True, is_immediate=True)
class Reset(NamedTuple): ...


@command("select")
class Select(NamedTuple):
    """SELECT: from now on the connection's keys are those of this database (databases.py)."""

    number: int


@command("client|setname")
class ClientSetName(NamedTuple):
    name: bytes


@command("client|getname")
class ClientGetName(NamedTuple): ...


@command("client|setinfo")
class ClientSetInfo(NamedTuple):
    attribute: str  # lib-name | lib-ver
    value: bytes


@command("client|id")
class ClientId(NamedTuple): ...


@command("client|info")
class ClientInfo(NamedTuple): ...


@command("client|list", cost_us=500)
class ClientList(NamedTuple):
    ids: tuple[int, ...] | None  # None: all
    type: str | None  # normal | pubsub | master | replica


@command("client|kill", Order.ALONE)
class ClientKill(NamedTuple):
    """CLIENT KILL: closes connections.

    Every filter that is not None must match. `old_form` (an address alone) answers OK or an error, not a count.
    """

    address: bytes | None = None
    local_address: bytes | None = None
    id: int | None = None
    user: bytes | None = None
    type: str | None = None
    skip_me: bool = True
    old_form: bool = False
    min_age_s: int | None = None


@command("client|no-evict")
class ClientNoEvict(NamedTuple):
    on: bool


@command("client|no-touch")
class ClientNoTouch(NamedTuple):
    on: bool


@command("client|tracking")
class ClientTracking(NamedTuple):
    """CLIENT TRACKING: turns invalidation messages on or off. `mode`: "", "optin" or "optout"."""

    on: bool
    mode: str = ""


@command("client|caching")
class ClientCaching(NamedTuple):
    """CLIENT CACHING: says whether the next command's keys are tracked.

    `on` is None if the client said neither YES nor NO. Redis reports that only to a client that is tracking.
    """

    on: bool | None


@command("client|trackinginfo")
class ClientTrackingInfo(NamedTuple): ...


@command("client|reply")
class ClientReply(NamedTuple):
    mode: str  # on | off | skip


@command("client|maint_notifications")
class ClientMaintNotifications(NamedTuple):
    """The client wants a notice before this node stops. `endpoint` is the kind of address that it can use then."""

    endpoint: str | None  # internal-ip | external-ip | internal-fqdn | external-fqdn | none; None: it wants no more
