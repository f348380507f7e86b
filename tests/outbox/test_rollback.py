"""Resuming pages end equal to their database after the bus and the database are rolled back together."""

import json
import shutil
import signal
import sqlite3
import sys
from contextlib import AsyncExitStack, closing

import pytest

from riverbus.outbox.drivers import Connection
from riverbus.outbox.events import INSERT, RESET_CHANNEL, row_of
from tests.kit.cluster import make_cluster, supervised
from tests.kit.databases import database_server
from tests.kit.deadlines import within
from tests.kit.edges import with_edges
from tests.kit.js import MODULES, link_modules
from tests.kit.plugin import variation
from tests.kit.waiting import until
from tests.outbox.accounts import ACCOUNTS, CHANGE, Site
from tests.outbox.test_faults import CONFIG, HERE, process_of

pytestmark = [pytest.mark.needs("node", MODULES), pytest.mark.timeout(180)]


def copy_database(source, target):
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


class Host:
    """Runs the bus and the database, whose files can be copied and put back."""

    def __init__(self, path, cluster, site):
        self.path, self.cluster, self.site = path, cluster, site
        self.database = site.url.removeprefix("sqlite:///")

    async def publish(self, *accounts):
        """Changes the accounts, and runs a relay until it has published their events."""
        with closing(Connection(self.site.url)) as sql:
            for amount, account in enumerate(accounts, 1):
                sql.execute("BEGIN")
                sql.execute(CHANGE, amount, account)
                [(version,)] = sql.query("SELECT version FROM accounts WHERE name = %s", account)
                sql.execute(INSERT, *row_of(account, "changed", {"amount": amount, "version": version}))
                sql.execute("COMMIT")
        async with process_of(sys.executable, HERE / "relay_process.py", self.site.url, self.cluster.url):
            await until(lambda: not self.site.query("SELECT id FROM riverbus_outbox"), "the outbox is empty", 60)

    async def restart(self, while_down):
        for node in self.cluster.nodes:
            await node.kill()
        while_down()
        await self.cluster.start()
        await self.cluster.wait_ready()

    def save(self):
        copy_database(self.database, self.path / "saved.sqlite3")
        for node in self.cluster.nodes:
            shutil.copytree(node.data, self.path / f"saved-{node.id}", ignore=shutil.ignore_patterns("*.sock"))

    def roll_back(self):
        copy_database(self.path / "saved.sqlite3", self.database)
        for node in self.cluster.nodes:
            node.wipe()
            (self.path / f"saved-{node.id}").rename(node.data)

    async def check(self, browser):
        """Waits until all pages are current and equal to the database. Returns how often each has loaded."""
        rows = self.site.query("SELECT name, balance, version FROM accounts")
        database = {name: {"balance": balance, "version": version} for name, balance, version in rows}
        screens = []

        async def are_right():
            browser.stdin.write(b"\n")
            async with within(60):
                screens[:] = json.loads(await browser.stdout.readline())
            return all(each.get("isCurrent") and each["state"] == database[each["channel"]] for each in screens)

        await until(are_right, lambda: f"the pages show {database}, got {screens}", 40)
        return [each["loads"] for each in screens]

    async def resets(self):
        async with self.cluster.connect() as bus:
            return await bus.length(f"1:{RESET_CHANNEL}")


@pytest.mark.parametrize(
    ("nodes", "shards", "place", "new_events"),
    [(1, 1, "node", 0), variation(1, 1, "worker", 4), (3, 3, "node", 4), (1, 1, "edge", 4)],
)
async def test_resuming_pages_end_equal_to_the_restored_database(tmp_path, nodes, shards, place, new_events):
    async with AsyncExitStack() as stack:
        site = Site(stack.enter_context(database_server("sqlite")).new_database())
        if place == "edge":  # it outlives the rollback
            cluster, [front] = await stack.enter_async_context(with_edges(tmp_path, nodes, 1, shards, CONFIG))
        else:
            cluster = make_cluster(tmp_path, nodes, shards, CONFIG, workers=int(place == "worker"))
            front = (await stack.enter_async_context(supervised(cluster))).nodes[-1]
        host = Host(tmp_path, cluster, site)
        await host.publish("ann", "eve")  # so the copy has no channel for bob
        link_modules(tmp_path / "pages")
        script = shutil.copy(HERE / "rollback_pages.mjs", tmp_path / "pages")
        arguments = str(front.http_port), stack.enter_context(site.serving()), *ACCOUNTS
        browser = await stack.enter_async_context(process_of("node", "--experimental-eventsource", script, *arguments))
        loads = await host.check(browser)
        resets = await host.resets()

        browser.send_signal(signal.SIGSTOP)  # or its pauses between attempts would grow
        await host.restart(host.save)
        browser.send_signal(signal.SIGCONT)
        await host.publish("ann", "bob", "ann", "bob", "ann")
        assert await host.check(browser) == loads, "an ordinary restart must cause no reload"

        browser.send_signal(signal.SIGSTOP)
        await host.restart(host.roll_back)
        if new_events:
            await host.publish(*["bob", "ann"] * new_events)
        browser.send_signal(signal.SIGCONT)
        await host.check(browser)
        await host.publish(*ACCOUNTS)
        await host.check(browser)
        assert await host.resets() == resets, "a reset would hide a missing gap"
