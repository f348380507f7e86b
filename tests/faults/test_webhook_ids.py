"""A receiver that skips duplicates by ID receives every event once, also after a cluster's data was replaced."""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from tests.faults.test_presence import joined
from tests.kit.cluster import Node, make_cluster, operate, running, supervised
from tests.kit.programs import need
from tests.kit.waiting import until
from tests.upgrade.test_rolling_upgrade import BEFORE, THIS, install

pytestmark = [pytest.mark.full, pytest.mark.timeout(180)]

CONFIG = """
[[app]]
id = "1"
key = "app-key"
secret = "app-secret"
webhooks = [{ url = "%s", events = ["member_added"] }]
"""


class Receiver:
    """Records the IDs under which each user's join arrives, and accepts requests unless `is_down` is set."""

    def __init__(self):
        self.config = ""
        self.is_down = False
        self.ids: dict[str, set[str]] = {}
        self.accepted: list[str] = []

    async def serve(self, reader, writer):
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
                headers = dict(line.split(": ", 1) for line in head.splitlines()[1:-1])
                events = json.loads(await reader.readexactly(int(headers["content-length"])))["events"]
                for id_, event in zip(headers["x-riverbus-hook"].split(","), events, strict=True):
                    self.ids.setdefault(event["user_id"], set()).add(id_)
                    if not self.is_down:
                        self.accepted.append(event["user_id"])
                writer.write(b"HTTP/1.1 %d X\r\ncontent-length: 0\r\n\r\n" % (503 if self.is_down else 200))
        writer.close()

    async def see_join(self, node, user):
        async with joined(node, user):
            await until(lambda: user in self.ids, f"the join of {user} is posted")

    def assert_each_event_has_one_id_of_its_own(self):
        assert all(len(ids) == 1 for ids in self.ids.values()), self.ids
        assert len(set().union(*self.ids.values())) == len(self.ids), self.ids


@asynccontextmanager
async def receiving():
    receiver = Receiver()
    async with await asyncio.start_server(receiver.serve, "127.0.0.1", 0) as server:
        receiver.config = CONFIG % f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        yield receiver


async def test_no_id_is_reused_after_restores_a_disk_rollback_or_a_new_cluster(tmp_path):
    backup, disk_copy = tmp_path / "backup", tmp_path / "copy"
    async with receiving() as receiver, running(tmp_path, count=1, config=receiver.config) as cluster:
        [node] = cluster.nodes
        receiver.is_down = True
        await receiver.see_join(node, "pending")
        await operate(node, "backup", "save", str(backup))
        await node.kill()
        shutil.copytree(node.data, disk_copy, ignore=shutil.ignore_patterns("*.sock"))
        receiver.is_down = False
        for step in ("restart", "restore", "second restore", "rollback", "new cluster"):
            if step != "restart":
                node.wipe()
            if step == "rollback":
                shutil.move(disk_copy, node.data)
            elif step.endswith("restore"):
                await operate(node, "restore", str(backup))
            receiver.accepted.clear()
            await node.start()
            await node.wait_ready()
            await receiver.see_join(node, step)
            await node.kill()
            assert receiver.accepted == ([step] if step == "new cluster" else ["pending", step])
    receiver.assert_each_event_has_one_id_of_its_own()


async def test_a_webhook_that_is_down_causes_no_repeats_at_another_after_a_restart_or_a_kill(tmp_path):
    async def join(user):
        follower = next(node for node in cluster.nodes if node is not leader)
        async with joined(follower, user):
            await until(lambda: user in healthy.accepted, f"the join of {user} is accepted")

    async with receiving() as healthy, receiving() as down:
        down.is_down = True
        config = healthy.config.replace("}]", "}, " + down.config.partition("webhooks = [")[2].strip())
        async with running(tmp_path, shards=1, config=config) as cluster:
            users = []
            for end in (Node.stop, Node.kill):
                leader = await cluster.busiest_leader()
                for number in range(20):
                    users.append(f"{end.__name__}-{number}")
                    await join(users[-1])
                await end(leader)
                await leader.start()
                await cluster.wait_ready()
            await join("last")  # it follows every repeat, because all events are of one channel
            down.is_down = False
            await until(lambda: "last" in down.accepted, "the other webhook has caught up")
    assert list(dict.fromkeys(healthy.accepted)) == list(dict.fromkeys(down.accepted)) == [*users, "last"]
    assert all(healthy.accepted.count(user) == 1 for user in users[:19])  # later ones may have been in flight


@pytest.mark.long
async def test_the_previous_release_s_pending_events_are_delivered_with_their_ids(tmp_path):
    need(Path(BEFORE.python))
    async with receiving() as receiver:
        cluster = make_cluster(tmp_path, count=1, config=receiver.config)
        [node] = cluster.nodes
        node.program, node.python = BEFORE
        async with supervised(cluster):
            receiver.is_down = True
            await receiver.see_join(node, "old")
            await install(THIS, node)
            await operate(node, "upgrade", "finalize")
            receiver.is_down = False
            await receiver.see_join(node, "new")
            await until(lambda: receiver.accepted == ["old", "new"], "both events are accepted")
    receiver.assert_each_event_has_one_id_of_its_own()
