"""Simulated clients that pipeline reads and increments of several counters at the same moment, for order_checker.py.

The counters share a hash tag, because several shards promise no common order.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple

from riverbus.sim.cluster import SimCluster
from riverbus.sim.order_checker import CounterAccess, CounterStep
from riverbus.sim.reconnecting import Asking

_PAUSE_S = (0.1, 0.7)  # between two rounds
_FOLLOWS_S = 0.004  # less than most commits take
_SCRIPT = b"return {redis.call('incr', KEYS[1]), redis.call('get', KEYS[2])}"


class CounterRequest(NamedTuple):
    """A command or a transaction. `uses` has a key, and whether it is incremented, for each value of the last reply."""

    commands: Sequence[Sequence[bytes]]
    uses: Sequence[tuple[bytes, bool]]

    def accesses(self, reply: object) -> tuple[CounterAccess, ...]:
        """Returns what the reply to the last command shows. Errors show nothing."""
        if isinstance(reply, Exception):
            return ()
        values: list[Any] = reply if isinstance(reply, list) else [reply]
        shown = zip(self.uses, values, strict=True)
        return tuple(CounterAccess(*use, int(value or 0)) for use, value in shown if not isinstance(value, Exception))


def draw_pipeline(random: Random, keys: Sequence[bytes]) -> list[CounterRequest]:
    """Draws the requests of a pipeline. Half of the pipelines are pairs, which do not run as a sequence."""
    return [_draw_request(random, *random.sample(keys, 2)) for _ in range(random.choice((2, 2, 2, 3, 4, 8)))]


def _draw_request(random: Random, key: bytes, other: bytes) -> CounterRequest:
    def transaction(*commands: Sequence[bytes]) -> list[Sequence[bytes]]:
        return [(b"MULTI",), *commands, (b"EXEC",)]

    single = [CounterRequest([(b"INCR", key)], [(key, True)]), CounterRequest([(b"GET", key)], [(key, False)])]
    double = [
        CounterRequest([(b"MGET", key, other)], [(key, False), (other, False)]),
        CounterRequest(transaction((b"GET", key), (b"GET", other)), [(key, False), (other, False)]),
        CounterRequest(transaction((b"INCR", key), (b"INCR", other)), [(key, True), (other, True)]),
        CounterRequest(transaction((b"GET", key), (b"INCR", other)), [(key, False), (other, True)]),
        CounterRequest([(b"EVAL", _SCRIPT, b"2", key, other)], [(key, True), (other, False)]),
    ]
    return random.choice(single if random.random() < 0.75 else double)


def counter_clients(world: SimCluster, seeds: Random) -> list[CounterClient]:
    """Returns clients that send in common rounds, because only concurrent pipelines can reveal a wrong order."""
    clients = [CounterClient(world, f"counting-{letter}", seeds) for letter in "abc"]

    def send_round() -> None:
        for client in clients:
            client.poll()

    clients[0].keep_doing(_PAUSE_S, send_round)
    return clients


class CounterClient(Asking):
    """Sends pipelines when it is polled, and records its successful steps."""

    def __init__(self, world: SimCluster, name: str, seeds: Random) -> None:
        super().__init__(world, name, seeds)
        self._keys = [f"{{{world.era}counters}}{letter}".encode() for letter in "xy"]
        self._count = 0

    def on_idle(self) -> None:
        self._send_pipeline()
        if self.random.random() < 0.3:
            self.world.clock.after(self.random.uniform(0.0, _FOLLOWS_S), self._send_pipeline)

    def _send_pipeline(self) -> None:
        if self.connection is None:
            return
        requests = draw_pipeline(self.random, self._keys)
        ended = [each for request in requests for each in [*[None] * (len(request.commands) - 1), request]]
        on_reply = partial(self._on_next_reply, self.world.clock.now, ended)
        self.ask(on_reply, *[words for request in requests for words in request.commands], earlier=on_reply)

    def _on_next_reply(self, sent_at: float, ended: list[CounterRequest | None], reply: object) -> None:
        """Records a step. For each outstanding reply, `ended` has the request that the reply completes, if any."""
        request = ended.pop(0)
        if request is not None and (accesses := request.accesses(reply)):
            self._count += 1
            step = CounterStep(f"{self.name}/{self.connections}", self._count, sent_at, self.world.clock.now, accesses)
            self.world.counter_steps.append(step)
