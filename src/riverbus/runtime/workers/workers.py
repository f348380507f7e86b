"""All workers of a node: it starts them, feeds them, deals them its clients, and drains them before it stops.

A worker that ends is started again under its number, a little later each time. If many end, something is wrong that
starting them won't mend, and the node stops.
"""

from __future__ import annotations

import asyncio
import pickle
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

import structlog

import riverbus
from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.core.pusher.shared_limits import Pool, Tally
from riverbus.runtime.clients.abandoned import AbandonedInput
from riverbus.runtime.clients.drain import NOTICE_S
from riverbus.runtime.clients.passive_checks import switch_ports
from riverbus.runtime.clients.server import ACCEPT_BACKLOG
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.machine import client_memory_of
from riverbus.runtime.config.units import Address
from riverbus.runtime.feeds.link import Link
from riverbus.runtime.listening import listen_at_all, listen_at_first
from riverbus.runtime.peers.connection import spawn
from riverbus.runtime.process import TurnDriver
from riverbus.runtime.workers.child import Child, Dealer
from riverbus.runtime.workers.control import Configure, Drain, Stop, write_whole_lines

log = structlog.get_logger("riverbus.workers")

DEATHS_MAX, DEATHS_S = 5, 60.0  # so many deaths of any workers within this time stop the node
AGAIN_S = 0.1  # before a worker is started again; twice as long for each recent death
RELAY_S = 0.01  # the workers' counts are gathered for so long, unless a socket is dealt
STOP_S = 5.0  # for workers to say goodbye to their clients, and to save durable names
_MEMORY = "workers' client memory"  # the subject of a warning
_STOPS = "the node stops"
_SECTIONS = ("node", "resp", "http", "limits", "tls", "journal", "log")  # the others have secrets, or come by the feed


class Workers:
    """Starts a node's workers, deals them its clients, and drains them.

    The order of use is `start()`, `await ready`, `await listen(...)`, `await drain(...)`, then `await close()`.
    """

    def __init__(
        self,
        node: TurnDriver,
        engine: Engine,
        config: Config,
        count: int,
        abandoned: AbandonedInput,
        give_up: Callable[[str], None],
    ) -> None:
        """Prepares `count` workers, and starts none yet. `give_up` stops the node, and gets the reason."""
        write_whole_lines()
        self.count = count
        self.ready: asyncio.Future[None] = node.loop.create_future()  # all have been ready at once
        self._node = node
        self._abandoned = abandoned
        self._give_up = give_up
        self._engine = engine
        self._children: dict[int, Child] = {}
        self._keepers: list[asyncio.Task[None]] = []
        self._dealers: list[Dealer] = []
        self._deaths: deque[float] = deque()
        self._pool = Pool()
        self._tally, self._account = Tally(), self._pool.join()  # the node's own, for the memory of forwarded commands
        self._tally.is_shared = True
        self._relaying: asyncio.TimerHandle | None = None
        self._changed = asyncio.Event()
        self._is_ending = False  # no worker is started any more
        self._is_aborted = False
        self._has_resp_balancers = bool(config.resp.proxy_protocol)
        self.configure(config)

    def configure(self, config: Config) -> None:
        """Sends the workers a configuration. They take its limits, and read their certificates again."""
        unused = {name: field.default for name, field in Config.model_fields.items() if name not in _SECTIONS}
        self._configure = Configure(riverbus.__version__, self.count, pickle.dumps(config.model_copy(update=unused)))
        self.memory_bytes = client_memory_of(config)
        self._is_polled = config.http.drain_delay > 0  # a proxy takes a closed HTTP port for a dead node
        self.read_certificates()

    def read_certificates(self) -> None:
        """Has the workers read their certificates now.

        Without this, each worker notices new files within CERTIFICATES_POLL_S.
        """
        for child in self._children.values():
            child.control.send(self._configure)

    def start(self) -> None:
        for number in range(1, self.count + 1):
            self._keepers.append(spawn(self._node.loop, self._keep(number), f"keeping worker {number}"))

    async def listen(self, address: Address) -> None:
        """Opens the port for Redis clients. Raises OSError."""
        for listening in await listen_at_all(address, ACCEPT_BACKLOG):
            self._dealers.append(Dealer(listening, ACCEPT_BACKLOG, False, self._children.values(), self._abandoned))

    async def listen_for_http(self, address: Address, is_shared: bool) -> None:
        """Opens the port for web clients and backends, whose connections go to the workers. Raises OSError."""
        listening = await listen_at_first(address, is_shared)
        self._dealers.append(Dealer(listening, limits.HTTP_BACKLOG, True, self._children.values(), self._abandoned))

    def unready(self) -> list[str]:
        return [] if any(child.is_serving for child in self._children.values()) else ["no worker is accepting clients"]

    # --- start and end of a worker ------------------------------------------------------------------------------------

    async def _keep(self, number: int) -> None:
        while not self._is_ending:
            reason = await self._run(number)
            if self._is_ending:
                return
            now, deaths = self._node.loop.time(), self._deaths
            deaths.append(now)
            while deaths[0] < now - DEATHS_S:
                deaths.popleft()
            if len(deaths) >= DEATHS_MAX:
                text = f"{len(deaths)} workers exited within a minute; the last was worker {number}: {reason}"
                self._give_up(text)
                return
            log.error(
                "a worker exited and its clients were disconnected: restarting the worker", worker=number, reason=reason
            )
            await asyncio.sleep(AGAIN_S * 2 ** (len(deaths) - 1))

    async def _run(self, number: int) -> str:
        """Starts one worker with its feed, waits until it ends, and returns why it did."""
        try:
            child = self._children[number] = Child(number, self._pool, self._on_report)
        except OSError as error:
            return f"it can't be started: {error.strerror}"
        log.info("a worker starts", worker=number, process=child.process.pid)
        link = Link()
        try:
            child.control.send(self._configure)
            await self._node.loop.connect_accepted_socket(lambda: link, child.feed_socket)
            self._take(self._open_feed, child, link)
            await asyncio.shield(child.ended)
        finally:
            child.end(_STOPS)
            link.close("the worker has ended")
            del self._children[number]
            self._on_report()
        return await child.wait()

    def _open_feed(self, child: Child, link: Link) -> None:
        feed = self._engine.feeds.open(link, f"worker-{child.number}", True)

        def on_lost(reason: str) -> None:
            if not link.is_lost_by_peer:
                child.end(reason)
            self._take(feed.on_closed)

        link.open(partial(self._take, feed.on_frame), on_lost, self._node.turn.enter)

    def _take(self, act: Callable[..., None], *arguments: object) -> None:
        if not self._is_aborted:
            self._node.take(act, *arguments)

    # --- their reports ------------------------------------------------------------------------------------------------

    def _on_report(self) -> None:
        self._changed.set()
        for dealer in self._dealers:
            dealer.resume()
        children = self._children.values()
        if self._relaying is None and any(child.has_news for child in children):
            self._relaying = self._node.loop.call_later(RELAY_S, self._relay)
        if not self.ready.done() and sum(child.is_serving for child in children) == self.count:
            self.ready.set_result(None)

    def _relay(self) -> None:
        self._relaying = None
        for child in self._children.values():
            child.relay()

    def on_tick(self) -> None:
        client_memory, tally = self._engine.registry.client_memory, self._tally
        tally.learn(self._account.news.take(), self._node.loop.time())
        client_memory.budget_bytes = tally.share_memory(client_memory.used_bytes, self.memory_bytes, self.count + 1)
        self._pool.share(self._account, tally.news.take())
        warnings = self._engine.registry.front_warnings
        warnings.pop(_MEMORY, None)
        for child in self._children.values():
            child.on_tick()
            if child.report.shortage:
                warnings.setdefault(_MEMORY, f"at worker {child.number}, {child.report.shortage}")
        switch_ports(
            self._engine.registry.listeners.are_unwanted,
            [child.observation for child in self._children.values()],
            [dealer.switch for dealer in self._dealers if dealer.is_http],
            [dealer.switch for dealer in self._dealers if not dealer.is_http and self._has_resp_balancers],
        )
        self._on_report()

    # --- the end ------------------------------------------------------------------------------------------------------

    async def drain(self, others: Callable[[], Sequence[Address]]) -> None:
        """Does what a node does with its own clients (runtime/clients/drain.py), and returns when they are gone."""
        self._is_ending = True
        until = self._node.loop.time() + NOTICE_S
        sent: list[tuple[str, int]] | None = None
        while not all(child.report.is_drained for child in self._children.values()):
            if (addresses := [(each.host, each.port) for each in others()]) != sent:
                sent = addresses
                for child in self._children.values():
                    child.control.send(Drain(addresses))
            for dealer in self._dealers:
                is_due = not self._is_polled if dealer.is_http else self._node.loop.time() >= until
                if is_due:
                    dealer.close()
            self._changed.clear()
            await self._changed.wait()  # at the latest by the next tick
        self._refuse_all()

    def _refuse_all(self) -> None:
        self._is_ending = True
        for dealer in self._dealers:
            dealer.close()

    def abort(self) -> None:
        """Kills all workers. Call it when the engine takes no more input."""
        self._is_aborted = True
        self._refuse_all()
        for child in self._children.values():
            child.end(_STOPS)

    async def close(self) -> None:
        """Asks the workers to stop, and kills those that are left after STOP_S.

        The engine works on meanwhile, because the workers save their durable subscribers.
        """
        self._refuse_all()
        for child in self._children.values():
            if child.report.is_ready:
                child.control.send(Stop())
            else:
                child.end(_STOPS)
        try:
            if self._keepers:
                await asyncio.wait(self._keepers, timeout=STOP_S)
        finally:
            self.abort()
        await asyncio.gather(*self._keepers, return_exceptions=True)
        if self._relaying is not None:
            self._relaying.cancel()
