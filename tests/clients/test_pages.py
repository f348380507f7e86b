"""Pages of other people's making, unmodified, on three nodes: pusher-js in three versions, Laravel Echo, EventSource.

They know nothing but addresses. tests/clients/node/ has what they do; `make clients` installs what they need.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosedError

from riverbus import limits
from riverbus.messages.pusher import Failure
from riverbus.messages.refusals import Cause
from tests.clients.test_applications import client_urls
from tests.kit.cluster import Cluster, running
from tests.kit.deadlines import deadline
from tests.kit.edges import with_edges
from tests.kit.js import install_scripts
from tests.kit.plugin import first_of, variation
from tests.kit.waiting import pace
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.test_overload import overload

HERE = Path(__file__).parent
INSTALLED = HERE.parents[1] / ".venv-clients/node"
TIMEOUT_S = 60
EVENTS_PER_SECOND = 500
NUMBERS = ("numbers", "private-numbers", "#server-to-user-reader")

pytestmark = pytest.mark.needs("node", INSTALLED / "node_modules/pusher-js")


@pytest.fixture(scope="module", autouse=True)
def _scripts() -> None:
    install_scripts()


def environment(cluster: Cluster) -> dict[str, str]:
    return {
        **os.environ,
        "CLIENT_URLS": client_urls(cluster),
        "EDGE_URLS": ",".join(f"http://127.0.0.1:{node.http_port}" for node in cluster.nodes),
    }


def outcome(cluster: Cluster, script: str, *arguments: str, timeout_s: int = TIMEOUT_S) -> Any:
    """Runs a script, and returns what it tells. It gives up by itself after half of the timeout."""
    ended = subprocess.run(
        ["node", str(INSTALLED / f"{script}.mjs"), *arguments],
        env=environment(cluster) | {"OUTCOME_MS": str(1000 * timeout_s // 2)},
        capture_output=True,
        text=True,
        timeout=deadline(timeout_s),
    )
    assert ended.returncode == 0, f"{ended.stdout[-2000:]}\n{ended.stderr[-6000:]}"
    return json.loads(ended.stdout.rpartition("\n")[2])


@pytest.mark.parametrize("version", first_of(["8", "7", "4"]))
def test_pusher_js(version: str, cluster: Cluster) -> None:
    to_all, to_others, end, late = (
        ["to all", {"text": "ü", "list": [1, None]}],
        ["to others", "plain text"],
        ["end", {}],
        ["late", {}],
    )
    anns, bobs, again = [["client-typing", {"who": who}] for who in ("ann", "bob", "ann again")]
    expected = {
        "public": [[to_all, end], [to_all, to_others, end, late]],
        "private": [[bobs], [anns, again]],
        "refusedEvent": 4301,
        "encrypted": [["secret", {"code": 42}]],
        "refusedChannel": "AuthError",
        "unsubscribed": 2,
        "stranger": 4001,
        "again": again,
    }
    if version == "4":
        del expected["encrypted"]  # this version has no such channels in Node.js
    assert outcome(cluster, "pusher_js", version) == expected


def test_laravel_echo_hears_what_laravel_broadcasts_through_redis(cluster: Cluster) -> None:
    assert outcome(cluster, "echo") == {
        "heard": [[0, 1], [0, 3], [1, 1], [1, 2], [1, 3]],
        "whispers": [[1, "ann"]],
    }


@pytest.mark.timeout(300)
@pytest.mark.parametrize("most", [350, variation(limits.WEB_CHANNELS_HIGHEST)])
async def test_pusher_js_has_as_many_channels_and_as_large_a_member_as_its_app_allows(tmp_path: Path, most) -> None:
    """At a node, and at an edge, which learns the limits from the node."""
    config = '[[app]]\nid = "1"\nkey = "app-key"\nsecret = "app-secret"\nmember_bytes = "16KiB"\n'
    config += f"channels_per_connection = {most}\n"
    refused = [f"a connection may have {most} channels: the app's setting is channels_per_connection"]
    each = {"subscribed": most, "refused": refused, "again": most, "heard": most}
    async with with_edges(tmp_path, nodes=1, config=config) as (cluster, edges):
        for place in (cluster, Cluster(edges)):
            found = await asyncio.to_thread(outcome, place, "pusher_many", str(most), timeout_s=240)
            assert found == {"public": each, "private": each, "presence": each, "hasWholeInfo": True}


@pytest.mark.uvloop
async def test_pusher_js_comes_back_to_a_node_that_was_full_and_from_one_that_stops() -> None:
    async with serving(web_clients_max=1) as front:
        process = await asyncio.create_subprocess_exec(
            *("node", str(INSTALLED / "pusher_codes.mjs")),
            env={**os.environ, "CLIENT_URLS": "", "EDGE_URLS": f"http://{front.address}"},
            stdout=asyncio.subprocess.PIPE,
        )
        assert process.stdout is not None
        assert await process.stdout.readline() == b"stop\n"
        front.node.turn.enter()
        for session in list(front.server.pusher.sessions.values()):
            session.fail(Failure(4200, Cause.NODE_STOPS()))
        said, _ = await process.communicate()
        assert json.loads(said) == {"full": 4100, "isBack": True, "delay": 0}


@pytest.mark.uvloop
async def test_pusher_js_backs_off_from_an_overloaded_node_and_comes_back(monkeypatch) -> None:
    async with serving() as front:
        with monkeypatch.context() as patch:
            overload(front, patch, wait_s=0.0)
            process = await asyncio.create_subprocess_exec(
                *("node", str(INSTALLED / "pusher_overload.mjs")),
                env={**os.environ, "CLIENT_URLS": "", "EDGE_URLS": f"http://{front.address}"},
                stdout=asyncio.subprocess.PIPE,
            )
            assert process.stdout is not None
            assert await process.stdout.readline() == b"refused\n"
        said, _ = await process.communicate()
        assert json.loads(said) == [{"code": 4100, "seconds": 1}] * 3


async def stop_with_a_page(cluster: Cluster) -> None:
    """A node that is told to stop sends its pages to the others before it ends, and leads nothing by then."""
    first, second, _ = cluster.nodes
    async with connect(f"ws://127.0.0.1:{first.http_port}/app/app-key") as page:
        stopping = asyncio.create_task(first.stop())
        with pytest.raises(ConnectionClosedError) as closed:
            [message async for message in page]
        assert closed.value.rcvd is not None
        assert closed.value.rcvd.code == 4200
        assert 1 not in [shard["leader"] for shard in (await second.status())["shards"]]
        assert await stopping == 0


async def publish_numbers(cluster: Cluster, is_cut: asyncio.Event) -> int:
    """To all channels, until no connection is cut; then null. Returns how many. Then those that were due."""
    loop, count = asyncio.get_running_loop(), 0
    began = loop.time()
    async with cluster.connect() as bus:
        while not is_cut.is_set():
            due = int((loop.time() - began) * EVENTS_PER_SECOND / len(NUMBERS)) + 1
            events = [json.dumps({"event": "number", "data": [number]}) for number in range(count, max(due, count + 1))]
            await asyncio.gather(*[bus.publish_many(channel, events) for channel in NUMBERS])
            count += len(events)
            await pace(began + len(NUMBERS) * count / EVENTS_PER_SECOND - loop.time())
        print(f"{len(NUMBERS) * count / (loop.time() - began):.0f} events a second")
        for channel in NUMBERS:
            await bus.publish(channel, json.dumps({"event": "number", "data": [None]}))
    return count


async def disturb(cluster: Cluster, is_cut: asyncio.Event, is_long: bool) -> None:
    """Nodes come and go; in the short form one, once."""
    for at in itertools.count():
        node = cluster.nodes[at % 3]
        await (node.stop() if at % 2 else node.kill())
        await node.start()
        await node.wait_ready()
        if is_cut.is_set() or not is_long:
            print(f"{at // 2 + 1} nodes were killed, {(at + 1) // 2} were told to stop")
            return


async def pages_that_are_cut(
    cluster: Cluster, outcome_ms: int, script: str, *arguments: object, is_long: bool, has_kill: bool = True
) -> tuple[int, Any]:
    """How many numbers were published meanwhile, and what the script has to say of its pages."""
    process = await asyncio.create_subprocess_exec(
        *("node", str(INSTALLED / f"{script}.mjs"), *map(str, arguments)),
        env=environment(cluster) | {"OUTCOME_MS": str(outcome_ms)},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    assert process.stdout is not None
    assert process.stderr is not None
    is_cut = asyncio.Event()
    assert await process.stdout.readline() == b"subscribed\n", await process.stderr.read()
    tasks = [asyncio.create_task(publish_numbers(cluster, is_cut))]
    if has_kill:
        tasks.append(asyncio.create_task(disturb(cluster, is_cut, is_long)))
    assert await process.stdout.readline() == b"cut\n", await process.stderr.read()
    is_cut.set()
    count: Any = await tasks[0]
    said, errors = await process.communicate()
    assert process.returncode == 0, errors
    await asyncio.gather(*tasks)
    return count, json.loads(said)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("shards", [variation(1), 4])
async def test_pages_that_are_cut_off_again_and_again_miss_nothing_and_hear_nothing_twice(
    tmp_path: Path, shards, is_long
) -> None:
    """100 connections are cut, and a node is killed. The long form does more of both, and tells nodes to stop."""
    cuts, pages_of_each = (2000, 10) if is_long else (100, 4)

    async with running(tmp_path, shards=shards) as cluster:
        count, found = await pages_that_are_cut(
            cluster, cuts * 200 + 40_000, "pusher_resume", pages_of_each, cuts, is_long=is_long
        )
        await stop_with_a_page(cluster)
    assert found["cuts"] == cuts
    assert count > cuts
    assert len(found["pages"]) == 8 * pages_of_each
    for page in found["pages"]:
        assert page == {"name": page["name"], "expected": count, "missed": 0, "twice": 0, "gaps": 0}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("shards", [variation(1), 4])
async def test_pages_with_a_name_in_their_address_miss_nothing_without_any_code(
    tmp_path: Path, shards, is_long
) -> None:
    """pusher-js 7 gives up when it has lost two connections. A node is killed, too."""

    async with running(tmp_path, shards=shards) as cluster:
        outcomes = [
            await pages_that_are_cut(
                cluster,
                60_000 + 4_000 * cuts,
                "pusher_named",
                version,
                6,
                cuts,
                is_long=is_long,
                has_kill=version == "8",
            )
            for version, cuts in (("8", 50 if is_long else 6), ("7", 1))
        ]
    for count, found in outcomes:
        assert len(found["pages"]) == 12
        for page in found["pages"]:
            assert page == {"name": page["name"], "next": count, "missed": 0, "again": page["again"]}
            assert page["again"] <= count * max(found["cuts"])  # equal: cut at the end, before its first pong
