"""Estimates the work of commands before they are proposed, in units of a small write (some 5 us).

A command is applied without a pause. So the route keeps heavy writes in separate entries, and cuts a long transaction
into steps. One with too much work is refused, and so is a script. No estimate changes what an entry does.

A command's fixed work is part of its declaration. If stored data matters, a function next to the command's own is
registered in one of the tables below. Most commands need none.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias, TypeVar

import msgspec

from riverbus import limits
from riverbus._native import Channel
from riverbus.commands import FACTS, Command, Del, Transaction, types_taken_by
from riverbus.core.state.keys.key import CollectionKey, Group, StreamKey, StringKey
from riverbus.core.state.keys.keyspace import Keyspace

KeyspaceOf: TypeAlias = Callable[[bytes], Keyspace]
Clock: TypeAlias = Callable[[], int]  # the wall clock, in milliseconds
Function = TypeVar("Function", bound=Callable[..., Any])


class ByType(dict[type, Function]):
    """Functions by the command types that their second parameter is annotated with."""

    def register(self, function: Function) -> Function:
        for kind in types_taken_by(function):
            assert kind not in self, f"{kind.__name__} is registered twice"
            self[kind] = function
        return function


# The work that stored data adds to a command.
WORK: ByType[Callable[[Estimate, Any], int]] = ByType()
# Notes in `Estimate.forecasts` what a write may add to its keys.
GROWTH: ByType[Callable[[Estimate, Any], None]] = ByType()
# Cuts down a command that may leave work for its next call. The number says how many such share one operation.
# Returns the command, and how many stored entries were looked up for it.
BOUND: ByType[Callable[[KeyspaceOf, Any, int, Clock], tuple[Any, int]]] = ByType()
# How many of a command's first ids fit into one operation.
IDS_MAX: ByType[Callable[[Keyspace, Any], int]] = ByType()


class Forecast(msgspec.Struct, gc=False):
    """The most that writes which are not applied yet add to a key."""

    source: bytes | None = None  # the key that will be renamed to this one
    size: int = 0
    entries: int = 0  # or elements of a collection
    largest: int = 0  # the bytes of one entry
    widest: int = 0  # the names and values of one entry
    groups: int = 0  # created or set back
    pending: int = 0
    overwrites: int = 0  # of parts of a string, which is in small pieces after the first

    def merge(self, other: Forecast) -> None:
        for field in self.__struct_fields__[1:]:
            setattr(self, field, max(getattr(self, field), getattr(other, field)))


class Expected(msgspec.Struct, gc=False):
    """What a command will find: what is stored under `name`, and what is `coming`."""

    name: bytes
    size: int
    channel: Channel | None
    groups: dict[bytes, Group]
    coming: Forecast
    elements: int = 0  # of a collection


class Estimate:
    """The work of a sequence of commands.

    The route's estimate `is_cautious`: too high a figure only delays a write there, where it would refuse a script.
    """

    def __init__(self, keyspace_of: KeyspaceOf, now_ms: int = 0, *, is_cautious: bool = False) -> None:
        self.keyspace_of = keyspace_of
        self.now_ms = now_ms
        self.is_cautious = is_cautious
        self.unit_bytes = limits.COPIED_BYTES_OF_WRITE * (1 if is_cautious else 2)  # 32 MiB for a short transaction
        self.work = 0
        self.work_max = limits.SHORT_WORK_MAX
        self.stored_work = 0  # the part of `work` that is due to stored data
        self.ahead: list[Command] = []  # earlier commands; their growth is noted only when somebody asks
        self.forecasts: defaultdict[bytes, Forecast] = defaultdict(Forecast)

    @property
    def command_work_max(self) -> int:
        """No more of a command's stored data needs to be examined."""
        return min(self.work_max, limits.COMMAND_WORK_MAX)

    def add(self, commands: Iterable[Command]) -> bool:
        """False if the work is above `work_max`. From then on, stored data is not examined.

        A command that is too long for one turn counts as all of `work_max`. A DEL is applied in pieces.
        """
        for command in commands:
            facts, weigh, before = FACTS[type(command)], WORK.get(type(command)), self.work
            self.work += 1 if facts.work is None else facts.work(command)
            if weigh is not None and self.work <= self.work_max:
                work = weigh(self, command)
                self.work += work
                self.stored_work += work
            if type(command) is not Transaction:  # whose commands were added one by one
                self.ahead.append(command)
                if self.work - before > limits.COMMAND_WORK_MAX and type(command) is not Del:
                    self.work = max(self.work, self.work_max + 1)
        return self.work <= self.work_max

    def note_ahead(self) -> None:
        """Notes the growth of the earlier commands, but only of the first ones in a long transaction under way."""
        ahead, self.ahead = self.ahead, []
        for command in ahead:
            for each in command.commands[: limits.SHORT_WORK_MAX] if type(command) is Transaction else (command,):
                if type(each) in GROWTH:
                    GROWTH[type(each)](self, each)

    def expect(self, name: bytes) -> Expected:
        if self.ahead:
            self.note_ahead()
        space, coming = self.keyspace_of(name), self.forecasts[name]
        if coming.source is not None and space.find(coming.source) is not None:
            name = coming.source
        key = space.find(name)
        if type(key) is StreamKey and (channel := space.store.get(key.log_name)) is not None:
            return Expected(name, channel.retained_bytes, channel, key.groups, coming)
        channel = space.store.log_of(name)
        if isinstance(key, CollectionKey):
            return Expected(name, key.items.size, channel, {}, coming, len(key.items))
        return Expected(name, key.size if isinstance(key, StringKey) else 0, channel, {}, coming)
