"""The console in a real browser, at a node with a million channels: `python -m tests.browser.full_size`.

First 5,000 messages come each second, while somebody opens each view and searches in it. No task of the page may take
more than 100 ms. Then the load ends, and each view stays open for a while. It may take 2 % of a processor from the
node, its first answers included. The exit code is 1 if a view is above a bound. It takes about 12 minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import socket
from pathlib import Path

from benchmarks.harness import Budget, scratch_directory
from benchmarks.load import Option, generate
from benchmarks.peers import Cluster, resp_call, riverbus_node
from riverbus.cli.admin_client import ask
from riverbus.runtime.config.units import Address
from tests.browser.chromium import Tab, chromium
from tests.kit.waiting import keep_up

TOKEN = "for-this-measurement-only"
# The snapshot that a node takes after ten minutes would be counted for the view that is open then.
CONFIG = f'[admin]\noperator_token = "{TOKEN}"\n[history]\nage = "1h"\n[limits]\nsnapshot_age = "1h"\n'
RATE, BATCH = 5000, 1000
TASK_MS_MAX, SHARE_MAX = 100, 0.02
VIEWS = {  # by address: what the view shows once it has its answers, and what is typed into it
    "cluster": (".nodes li", ""),
    "channels": (".channels .row", "room.12"),
    "channel?channel=busy": (".messages .row", "$.id"),
    "clients": (".search + .soft", "127"),
    "groups": (".groups .row", ""),
    "drops": ("h1 + .soft", ""),
}
WATCH = """window.longest = 0
new PerformanceObserver((tasks) => tasks.getEntries().forEach((task) => { longest = Math.max(longest, task.duration) }))
  .observe({ type: 'longtask' })"""


def fill(port: int, channels: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        replies = connection.makefile("rb")
        for at in range(0, channels, BATCH):
            connection.sendall(b"".join([b"PUBLISH room.%d hello\r\n" % number for number in range(at, at + BATCH)]))
            for _ in range(BATCH):
                assert replies.readline().startswith(b":")
    resp_call(port, "XGROUP", "CREATE", "jobs", "workers", "0", "MKSTREAM")


def processor_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def show(tab: Tab, view: str) -> None:
    await tab.run(f"location.hash = '#/{view}'")
    await tab.until(f"document.querySelector({VIEWS[view][0]!r}) !== null")


async def is_fluid(tab: Tab, node: Cluster, view: str, seconds: float) -> bool:
    budget = Budget(pairs=1, seconds=seconds, warmup_seconds=0.2, is_quick=False)
    options: dict[str, Option] = {"publish_ports": [node.leader], "subscribe_ports": [node.leader], "subscribers": 1}
    load = asyncio.create_task(
        asyncio.to_thread(generate, budget, protocol="resp", channel="busy", rate=RATE, **options)
    )
    await tab.run("longest = 0")
    await show(tab, view)
    await asyncio.wait([load], timeout=seconds * 0.7)
    for letter in VIEWS[view][1]:
        await tab.run("document.querySelector('main [type=search]').focus()")
        await tab.do("Input.insertText", text=letter)
    rate = (await load).acked_rate
    longest = await tab.run("longest")
    took = f"the longest task took {longest:.0f} ms" if longest else "no task took 50 ms"
    print(f"{view:22} at {rate:.0f} messages a second {took}", flush=True)
    return bool(longest <= TASK_MS_MAX and rate >= 0.95 * RATE)


async def share_of(tab: Tab, node: Cluster, view: str | None, seconds: float) -> float:
    """How much of a processor the node takes while this view is open, or while there is no page."""
    began, at = processor_s(node.pid), asyncio.get_running_loop().time()
    await (tab.do("Page.navigate", url="about:blank") if view is None else show(tab, view))
    await keep_up("the view", seconds)
    return (processor_s(node.pid) - began) / (asyncio.get_running_loop().time() - at)


async def measure(node: Cluster, profile: Path, seconds: float, views: list[str]) -> bool:
    url = f"http://127.0.0.1:{node.admin}/#token={TOKEN}"
    async with chromium(profile) as browser, browser.tab(url, 1280, 880) as tab:
        await tab.until("document.querySelector('.nodes li') !== null")
        await tab.run(WATCH)
        are_fluid = [await is_fluid(tab, node, view, max(2.0, seconds / 6)) for view in views]
        shares = {view: await share_of(tab, node, view, seconds) for view in views}
        alone = await share_of(tab, node, None, seconds)
        assert tab.errors == []
    for view, share in shares.items():
        print(f"{view:22} costs the node {share - alone:.1%} of a processor, beside the {alone:.1%} of an idle one")
    return all(are_fluid) and max(shares.values()) - alone <= SHARE_MAX


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--channels", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=90.0, help="for which each view stays open")
    parser.add_argument("--view", action="append", choices=VIEWS, help="only this one; may be repeated")
    given = parser.parse_args()
    with riverbus_node(CONFIG) as node, scratch_directory() as directory:
        fill(node.leader, given.channels)
        holds = asyncio.run(measure(node, directory / "profile", given.seconds, given.view or list(VIEWS)))
        _, found = ask(Address("127.0.0.1", node.admin), "/api/channels", TOKEN, timeout_s=30)
    print(f"the node had {found['count']} channels until the end")
    raise SystemExit(not holds or found["count"] < given.channels)


if __name__ == "__main__":
    main()
