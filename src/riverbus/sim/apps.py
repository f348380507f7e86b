"""Simulated operators that add, change and remove apps during a run, and a checker for the apps being served.

To make versions comparable, an app's secret is its *generation*. The generation is 1 when the app is added, and
increases by one with each change. A removed app has an infinite generation.

- A1: After `catch_up`, a process serves every app at the last generation that had been acknowledged, or a later one.
- A2: A process never returns to an earlier generation. It follows that a process never drops an app unless someone
  asked to remove it.
- A3: If two changes start from the same generation, only one of them is acknowledged.
- A4: After the faults have ended, all nodes and gateways serve the same apps, and every shard has the channel rule for
  the apps' cache channels.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from math import inf
from random import Random

import msgspec

from riverbus.commands import AppRemove, AppSet
from riverbus.core.access.apps import prefix_of
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.service import PusherService
from riverbus.messages import BusError
from riverbus.messages.pusher import App
from riverbus.sim.cluster import SimCluster
from riverbus.sim.node import SimNode
from riverbus.sim.process import SimProcess

_PACE_S = (0.05, 0.8)
_APPS_MAX = 5
_ADDED = "added-"  # their ids begin so

_Generations = dict[str, float]  # by id


class AppOperators:
    def __init__(self, world: SimCluster, random: Random) -> None:
        self._world = world
        self._random = random
        self.is_stopped = False
        self._added = 0
        self._acknowledged: _Generations = {}
        self._changes: set[tuple[str, float]] = set()  # the acknowledged ones
        self._removed: set[str] = set()  # somebody has asked for that
        self._watched: dict[SimProcess, int] = {}  # their boots

    def begin(self) -> None:
        if self._world.swarm.has_added_apps:
            self._act()

    def _act(self) -> None:
        if self.is_stopped:
            return
        self._world.clock.after(self._random.uniform(*_PACE_S), self._act)
        for server in self._world.servers():
            self._watch(server)
        nodes = [node for node in self._world.nodes if node.takes_clients]
        for node in self._random.choices(nodes, k=2) if nodes else ():  # they know nothing of each other
            node.while_running(partial(self._change, node))
        self._look_up()

    # --- changes ------------------------------------------------------------------------------------------------------

    def _change(self, node: SimNode) -> None:
        """Adds, changes or removes a random app through a node. It goes by what this node knows, which may be old."""
        core = node.input()
        rows, draw = list(core.view.apps.present.values()), self._random.random()
        command: AppSet | AppRemove
        if not rows or (draw < 0.3 and len(rows) < _APPS_MAX):
            self._added += 1
            command, generation = _app_set(f"{_ADDED}{self._world.era}{self._added}", 0, 1), 1.0
        elif draw < 0.8:
            row = self._random.choice(rows)
            generation = float(msgspec.json.decode(row.settings, type=App).secret) + 1
            command = _app_set(row.id, row.version, generation)
        else:
            command, generation = AppRemove(self._random.choice(rows).id), inf
            self._removed.add(command.app_id)
        submit_one(core, USERS_SHARD, command, partial(self._on_reply, command.app_id, generation))

    def _on_reply(self, app_id: str, generation: float, reply: object) -> None:
        if not isinstance(reply, int) or not reply:
            return
        if (app_id, generation) in self._changes:
            self._world.say("A3", app_id, f"two changes were acknowledged as generation {generation}")
        self._changes.add((app_id, generation))
        self._acknowledged[app_id] = max(generation, self._acknowledged.get(app_id, 0))
        self._world.tally.app_changes += 1
        self._world.clock.after(0.0, self._look_up)

    # --- what processes serve -----------------------------------------------------------------------------------------

    def _look_up(self) -> None:
        """Checks that a random process knows all acknowledged changes of apps after a read index (A1).

        A process asks for one when it does not know a client's app.
        """
        if not (servers := self._world.servers()):
            return
        server, known = self._random.choice(servers), dict(self._acknowledged)

        def ask() -> None:
            pusher = server.input().pusher
            pusher.catch_up(partial(judge, pusher))

        def judge(pusher: PusherService, error: BusError | None) -> None:
            for text in self._behind(pusher, known) if error is None else ():
                self._world.say("A1", server, f"after a read index it {text}")

        server.while_running(ask)

    def _watch(self, server: SimProcess) -> None:
        """Checks from now on that a process's apps never go back to an older state (A2).

        It does nothing with durability `memory`, where a node may apply an entry that is then lost.
        """
        if self._watched.get(server) == server.boot or server.core is None or self._world.swarm.is_memory:
            return
        pusher, self._watched[server] = server.core.pusher, server.boot
        seen = _generations(pusher)

        def on_apps(_keys: Sequence[str], _sessions: object) -> None:
            for text in self._behind(pusher, seen):
                self._world.say("A2", server, f"it has gone back, and {text}")
            seen.update(dict.fromkeys(seen, inf) | _generations(pusher))

        pusher.on_apps = on_apps

    def _behind(self, pusher: PusherService, least: _Generations) -> Iterator[str]:
        served = _generations(pusher)
        for app_id, generation in least.items():
            if (own := served.get(app_id, inf if app_id in self._removed else 0)) < generation:
                yield f"has generation {own} of app {app_id}, and not {generation}"

    def unsettled(self) -> Iterator[str]:
        cores = [(each, each.core) for each in dict.fromkeys(self._world.servers()) if each.core is not None]
        for server, core in cores if self._acknowledged else ():
            yield from (f"{server} {text}" for text in self._behind(core.pusher, self._acknowledged))
            if _generations(core.pusher) != _generations(cores[0][1].pusher):
                yield f"{server} serves other apps than {cores[0][0]}"
            if isinstance(server, SimNode) and not all(rules.has_apps for rules in core.view.rules):
                yield f"a shard of {server} lacks the rule for cache channels"


def _app_set(app_id: str, version: int, generation: float) -> AppSet:
    app = App(id=app_id, key=app_id, secret=str(generation), prefix=prefix_of(app_id).encode())
    return AppSet(app.id, app.key, version, msgspec.json.encode(app))


def _generations(pusher: PusherService) -> _Generations:
    return {app.id: float(app.secret) for app in pusher.apps.values() if app.id.startswith(_ADDED)}
