"""The state machines of this node, and the parts of the sessions' port that they serve: queries, history, the view."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from riverbus.core.access.users import USERS_SHARD
from riverbus.core.history import ReadResult
from riverbus.core.local.answers import ANSWERS
from riverbus.core.state.machine import StateMachine
from riverbus.core.view import ClusterView
from riverbus.messages import ID_MAX, ID_MIN, Message, MessageId


class LocalState:
    """Implements `History`. All messages are in memory, so no read has to wait."""

    def __init__(self, shards: int, shard_of: Callable[[bytes], int], time_ms: Callable[[int], int]) -> None:
        self.machines: list[StateMachine] = []
        self.shard_of = shard_of
        self.view = ClusterView(shards, shard_of)
        self._time_ms = time_ms

    def attach(self, machines: list[StateMachine]) -> None:
        """Call it at the start, and when a shard has another state machine."""
        self.machines = machines
        for shard in self.view.shards:
            self.push_view(shard)

    def push_view(self, shard: int) -> None:
        """Call it after each entry, before any session hears of that."""
        view, keyspace = self.view, self.machines[shard].keyspace
        view.levels[shard] = keyspace.store.level
        if keyspace.store.rules is not view.rules[shard]:
            view.set_rules(shard, keyspace.store.rules)
        if shard == USERS_SHARD:
            view.users, view.settings = keyspace.users, keyspace.settings

    def query(self, shard: int, query: Any) -> Any:
        return ANSWERS.get(type(query), StateMachine.query)(self.machines[shard], query, self._time_ms(shard))

    def read_after(self, channel: bytes, after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
        return self.machines[self.shard_of(channel)].read_after(channel, after, None, bytes_max, kinds)

    def newest(self, channel: bytes, count: int) -> list[Message]:
        return self.machines[self.shard_of(channel)].range(channel, ID_MIN, ID_MAX, count, reverse=True)

    def last_id(self, channel: bytes) -> MessageId:
        return self.machines[self.shard_of(channel)].last_id(channel)

    def end(self, channel: bytes) -> MessageId:
        return self.machines[self.shard_of(channel)].end(channel)

    def is_stream(self, channel: bytes, of_xadd: bool) -> bool:
        machine = self.machines[self.shard_of(channel)]
        return machine.is_xadd_stream(channel) if of_xadd else machine.is_stream(channel)
