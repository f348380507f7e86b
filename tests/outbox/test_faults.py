"""Every screen ends equal to its database, while relays, the leader and the database fail under eight writers.

The database also goes through a schema migration and a switchover to its replica, and the relays' connections to the
database fall silent. None of this may cause a reset, because no data is lost.
"""

import asyncio
import json
import shutil
import signal
import sys
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from riverbus.contrib import snapshots
from riverbus.outbox.events import RESET_CHANNEL
from riverbus.outbox.positions import position_of
from tests.kit.cluster import KEEP_EVERYTHING, make_cluster, supervised
from tests.kit.databases import database_server, with_port
from tests.kit.deadlines import within
from tests.kit.js import MODULES, link_modules
from tests.kit.plugin import variation
from tests.kit.tcp_proxy import tcp_proxy
from tests.kit.waiting import until
from tests.outbox import accounts
from tests.outbox.accounts import ACCOUNTS, Site

pytestmark = [pytest.mark.needs("node", MODULES), pytest.mark.timeout(300)]
HERE = Path(__file__).parent
CONFIG = KEEP_EVERYTHING + '[[app]]\nid = "1"\nkey = "app-key"\nsecret = "a secret of this test, and no other"\n'


@asynccontextmanager
async def process_of(*command):
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def next_line(process):
    async with within(60):
        return await process.stdout.readline()


class Trial:
    def __init__(self, stack, server, cluster):
        self.stack = stack
        self.server = server
        self.cluster = cluster
        self.site = Site(server.new_database())
        self.bus = cluster.connect()
        stack.push_async_callback(self.bus.close)
        self.relay_url = self.site.url
        self.has_network = server.dialect != "sqlite"
        if self.has_network:
            self.replica = stack.enter_context(server.replica())
            self.proxy = stack.enter_context(tcp_proxy(server.port))
            self.relay_url = self.proxy.url(self.site.url)

    async def start_relay(self):
        command = sys.executable, HERE / "relay_process.py", self.relay_url, self.cluster.url
        relay = await self.stack.enter_async_context(process_of(*command))
        assert await next_line(relay) == b"started\n"
        return relay

    async def start_browser(self, project, leader):
        link_modules(project)
        script = shutil.copy(HERE / "screens.mjs", project)
        follower = next(node for node in self.cluster.nodes if node is not leader)
        url = self.stack.enter_context(self.site.serving())
        ports = f"{leader.http_port},{follower.http_port}"
        self.browser = await self.stack.enter_async_context(process_of("node", script, ports, url, *ACCOUNTS))

    async def screens(self, opening=0):
        self.browser.stdin.write(b"%d\n" % opening)
        return json.loads(await next_line(self.browser))

    async def open_while_rows_wait(self):
        async def have_loaded():
            return all(each.get("isCurrent") for each in await self.screens())

        [(last,)] = self.site.query("SELECT max(id) FROM riverbus_outbox")
        await until(lambda: self.site.query("SELECT 1 FROM riverbus_outbox WHERE id > %s", last), "a new row waits")
        await self.screens(opening=6)
        await until(have_loaded, "all pages are current")

    async def goes_on(self, fault):
        await self.screens(opening=6)
        before = await self.bus.length("1:ann")

        async def has_more():
            return await self.bus.length("1:ann") > before + 15

        await until(has_more, f"events are published after {fault}", 60)

    async def freeze_and_replace(self, first):
        """Freezes the only relay between a publish and its deletion, and returns its successor."""
        await freeze(first)
        await self.open_while_rows_wait()
        second = await self.start_relay()
        await self.goes_on("a relay has frozen")
        return second

    async def kill_and_wake(self, second, first):
        """Kills a relay between a publish and its deletion, and wakes the frozen relay. Leaves two running."""
        await freeze(second)
        second.kill()
        await second.wait()
        await self.start_relay()
        first.send_signal(signal.SIGCONT)
        await self.goes_on("a relay has died")

    async def switch_over(self):
        """Promotes the replica while the running relay is idle, so that no failed write makes the relay reconnect."""
        await self.outbox_is_empty()
        await self.screens(opening=6)
        self.server.switch_over_to(self.replica)
        self.server = self.replica
        self.proxy.point_at(self.replica.port)
        self.site.url = with_port(self.site.url, self.replica.port)

    async def migrate_during_silence(self):
        """Requires that only one relay runs, because another relay's new connection would hide that it hangs."""
        if self.has_network:
            self.proxy.silence()
        with self.site.holding_loads() as loads:
            await self.screens(opening=6)
            await until(lambda: len(loads) >= 6, "the new pages have begun their snapshots")
            self.site.migrate()
        await self.goes_on("a migration and a silent connection")

    async def break_servers(self, leader):
        await leader.kill()
        await self.goes_on("the leader has died")
        await leader.start()
        self.server.crash()
        self.server.start()
        await self.goes_on("the database has crashed")

    async def outbox_is_empty(self):
        await until(lambda: not self.site.query("SELECT id FROM riverbus_outbox"), "the outbox is empty")

    async def check(self):
        await self.outbox_is_empty()
        await self.check_events()
        await self.check_screens()

    async def check_events(self):
        for name, version in self.site.query("SELECT name, version FROM accounts"):
            versions = [json.loads(each.payload)["data"]["version"] for each in await self.bus.history(f"1:{name}")]
            assert versions == list(range(1, version + 1)), "each event must come once and in order"
        assert await self.bus.length(f"1:{RESET_CHANNEL}") == 1  # so no reload has hidden a wrong page

    async def check_screens(self):
        rows = self.site.query("SELECT name, balance, version FROM accounts")
        database = {name: {"balance": balance, "version": version} for name, balance, version in rows}

        async def caught_up():
            screens = await self.screens()
            current = [each for each in screens if each.get("isCurrent")]
            done = [each for each in current if each["state"]["version"] == database[each["channel"]]["version"]]
            return screens if done == screens else None

        screens = await until(caught_up, "all pages have the last event", 60)
        assert [each for each in screens if each["state"] != database[each["channel"]]] == [], "pages must be right"
        assert all(each["applied"] for each in screens[:12])


async def freeze(relay):
    relay.send_signal(signal.SIGUSR1)
    assert await next_line(relay) == b"published\n"


async def run_trial(path, kind, shards=1, node_program=None, breaks_servers=True):
    cluster = make_cluster(path, shards=shards, config=CONFIG, workers=0)
    for node in cluster.nodes:
        node.program = node_program or node.program
    async with AsyncExitStack() as stack:
        server = stack.enter_context(database_server(kind))
        trial = Trial(stack, server, await stack.enter_async_context(supervised(cluster)))
        first = await trial.start_relay()
        leader = await cluster.busiest_leader()
        await until(lambda: trial.bus.length(f"1:{RESET_CHANNEL}"), "the relay has begun")
        await trial.start_browser(path / "pages", leader)
        with trial.site.writing():
            await trial.goes_on("the start")
            if breaks_servers:
                await trial.migrate_during_silence()
            second = await trial.freeze_and_replace(first)
        if trial.has_network:
            await trial.switch_over()  # the frozen relay will wake up on the old primary
        with trial.site.writing():
            if trial.has_network:
                await trial.goes_on("a switchover")
            await trial.kill_and_wake(second, first)
        await trial.check()  # now, because a page that loads again after the next faults would be right again
        if breaks_servers:
            with trial.site.writing():
                await trial.break_servers(leader)
            await trial.check()


@pytest.mark.parametrize(
    ("kind", "shards"),
    [("pgbouncer", 3), *(variation(kind, 1) for kind in ("postgresql", "mysql", "mariadb", "sqlite"))],
)
async def test_every_screen_ends_equal_to_its_database(tmp_path, kind, shards):
    await run_trial(tmp_path, kind, shards)


@pytest.mark.variation
async def test_a_receipt_that_lets_a_batch_pass_twice_is_noticed(tmp_path):
    with pytest.raises(AssertionError, match="must come once"):
        await run_trial(tmp_path, "sqlite", node_program=("tests.outbox.forgetful_node",), breaks_servers=False)


@pytest.mark.variation
async def test_a_position_without_the_waiting_rows_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "position_of", lambda rows: position_of(rows) | {"pending": []})
    with pytest.raises(AssertionError, match="pages must be right"):
        await run_trial(tmp_path, "sqlite", breaks_servers=False)


@pytest.mark.variation
async def test_a_snapshot_that_overlooks_a_rewritten_table_is_noticed(tmp_path, monkeypatch):
    def without_check(query, channel, _):
        return snapshots.steady_position(query, channel, "sqlite")

    monkeypatch.setattr(accounts, "steady_position", without_check)
    with pytest.raises(AssertionError, match="pages must be right"):
        await run_trial(tmp_path, "postgresql")
