"""Commands for operators: they list channels, and erase messages from their history."""

from __future__ import annotations

from typing import Annotated, NamedTuple

from riverbus.commands.bounds import Name
from riverbus.commands.facts import Order, Subjects, command
from riverbus.features import DATABASES_AND_SCRIPTS
from riverbus.messages import MessageId

CHANNEL_ORDERS = ("name", "messages", "bytes", "rate", "subscribers")


@command("bus.channels", Order.READ, acts_as=("pubsub|channels", "pubsub|numsub", "scan"), cost_us=500)
class BusChannels(NamedTuple):
    """Lists channels with messages or subscribers: the first by name, or those with the most of something.

    The list includes streams, so it reveals the names of keys.
    """

    pattern: bytes | None
    order: Annotated[str, CHANNEL_ORDERS]
    limit: int


@command(
    "bus.erase",
    Order.WRITE,
    subjects=lambda it: Subjects(channels=it.channels),
    acts_as=lambda it: ("xdel" if it.ids else "xtrim", "publish"),
    log=114,
    level=DATABASES_AND_SCRIPTS,
    frees_space=True,
)
class Erase(NamedTuple):
    """Erases the messages with these ids, or all messages, from channels and streams. Reply: how many there were."""

    channels: tuple[Name, ...]
    ids: tuple[MessageId, ...] = ()


@command("bus.app", Order.READ)
class BusApp(NamedTuple):
    """BUS.APP: the prefixes of an app's channels and streams. Redis has no counterpart, and they are no secret."""

    id: bytes | None = None  # None: the app that has no prefix
    stream: bytes | None = None  # instead of an id: the app that serves a key of this name over HTTP


@command("bus.erased", Order.READ, acts_as=("info",))
class BusErased(NamedTuple):
    """Asks for the number of nodes whose disks may still have erased messages."""
