"""An empty directory does not know whether its cluster is there already. The node finds out, whatever its number."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import pytest

from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import Membership, Refusal, founded, name_of
from riverbus.runtime import membership
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.units import Address
from riverbus.runtime.disk.identity import open_log
from riverbus.runtime.membership import LocalMember
from riverbus.runtime.peers.connection import Owner, PeerConnection
from riverbus.wire.peers.frame_types import Hello, JoinRequest, Known, Waits
from tests.kit.deadlines import deadline
from tests.runtime.peers.linked import WAIT_S, Cluster, Node

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]

NUMBERS = [(3, 1), (3, 2), (3, 3), (5, 5)]  # how many nodes, and whose disk is lost


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "_ALONE_S", 0.05)
    monkeypatch.setattr(limits, "JOIN_RETRY_S", 0.05)


class Members:
    """What the others agree on. It is the part of an engine that lets nodes in."""

    def __init__(self, cluster: Cluster, lost: int | None = None, admit: str = "invited") -> None:
        self.shards = ()
        self.membership = founded(cluster[1].identity.incarnations, {}, LEVEL)
        self._config = config_of({"admit": admit})
        self.members = self
        self._others = [node for node in cluster.nodes.values() if node.id != lost]
        for node in self._others:
            node.door = self._door_of(node)

    def change_members(
        self, edit: Callable[[Membership], Membership], changed: Callable[[Membership | Refusal], None]
    ) -> None:
        try:
            self.membership = edit(self.membership)
        except Refusal as refusal:
            changed(refusal)
            return
        for node in self._others:
            if node.is_running:
                node.links.follow(self.membership, ())
        changed(self.membership)

    def change(self, edit: Callable[[Membership], Membership]) -> None:
        self.change_members(edit, lambda _: None)

    def _door_of(self, node: Node) -> Callable[[Hello, JoinRequest], Known | Waits]:
        def door(theirs: Hello, request_to_join: JoinRequest) -> Known | Waits:
            answers: list[Known | Waits] = []
            LocalMember(self._config, node.links, lambda _: None).on_join_request(
                cast(Engine, self), theirs, request_to_join, answers.append
            )
            return answers[0]

        return door


def config_of(node: dict[str, Any]) -> Config:
    layers: dict[str, Any] = {"flags": {"node": node}}
    return Config(**layers)


def place_of(node: Node, *join: Address) -> LocalMember:
    """Its configuration names all nodes, as it did when they founded the cluster."""
    nodes = dict(node.cluster.addresses)
    return LocalMember(config_of({"id": node.id, "cluster": nodes, "join": join}), node.links, lambda _: None)


async def take(node: Node, found: LocalMember) -> None:
    log = await found.take(open_log(node.path, node.identity, node.shards))
    log.close()


@pytest.mark.parametrize("is_one_down", [False, True])
@pytest.mark.parametrize("is_replaced_first", [True, False])
@pytest.mark.parametrize(("size", "lost"), NUMBERS)
@pytest.mark.full
async def test_a_replaced_node_gets_in_whether_it_starts_before_the_command_or_after_it(
    tmp_path: Path, size: int, lost: int, is_replaced_first: bool, is_one_down: bool
) -> None:
    async with Cluster(tmp_path, size) as cluster:
        await cluster.found()
        node, members = cluster[lost], Members(cluster, lost)
        await node.stop()
        node.wipe()
        if is_one_down:
            await cluster[1 if lost != 1 else size].stop()
        if is_replaced_first:
            members.change(lambda membership: membership.replace(lost))
        await node.start()
        found = place_of(node)
        taking = asyncio.create_task(take(node, found))
        if not is_replaced_first:
            await cluster.until(lambda: found.trouble is not None)
            assert f"if that one is lost, run `riverbus member replace {lost}`" in str(found.trouble)
            members.change(lambda membership: membership.replace(lost))
        await asyncio.wait_for(taking, deadline(WAIT_S))
        assert name_of(node.identity.peer) == f"{lost}.1"
        assert not is_replaced_first or "member replace" not in str(node.refusal), "it has been said"


@pytest.mark.parametrize(("size", "lost"), NUMBERS)
async def test_a_removed_node_that_comes_back_empty_is_told_how_to_get_in(tmp_path: Path, size: int, lost: int) -> None:
    async with Cluster(tmp_path, size) as cluster:
        await cluster.found()
        node, members = cluster[lost], Members(cluster, lost)
        await node.stop()
        node.wipe()
        members.change(lambda membership: membership.remove(lost))
        await node.start()
        found = place_of(node)
        taking = asyncio.create_task(take(node, found))
        await cluster.until(lambda: found.trouble is not None)
        who, _, reason = str(found.trouble).partition(" answers: ")
        assert who in [str(each.links.address) for each in cluster.nodes.values() if each is not node]
        assert reason == f"node {lost} is not invited: on a member, run `riverbus member add {lost}`"
        assert node.refusal in (None, reason), "the links say nothing else"
        members.change(lambda membership: membership.invite(lost))
        await asyncio.wait_for(taking, deadline(WAIT_S))


@pytest.mark.parametrize("joins", [False, True])
async def test_the_secret_invites_a_node_that_joins_and_none_that_waits_for_the_founding_of_another_cluster(
    tmp_path: Path, joins: bool
) -> None:
    async with Cluster(tmp_path / "there", 3) as there, Cluster(tmp_path / "new", 5) as new:
        await there.found()
        members, node = Members(there, admit="secret"), new[4]
        wrong = new.addresses[3] = there[3].links.address  # a mistake in the configuration
        await node.start()
        found = place_of(node, *([Address(*wrong)] if joins else []))
        taking = asyncio.create_task(take(node, found))
        if not joins:
            await new.until(lambda: found.trouble is not None)
            uninvited = "node 4 is not invited: on a member, run `riverbus member add 4`"
            assert found.trouble == f"{Address(*wrong)} answers: {uninvited}"
            assert members.membership.member_of(4) is None
            members.change(lambda membership: membership.invite(4))
        await asyncio.wait_for(taking, deadline(WAIT_S))
        assert node.identity.cluster_id == there[3].identity.cluster_id


@pytest.mark.full
async def test_founders_that_wait_for_each_other_ask_around_and_nobody_calls_that_a_trouble(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Cluster(tmp_path, 3) as cluster:
        await cluster.start(1, 3)
        places = {node: place_of(cluster[node]) for node in (1, 3)}
        has_asked, request_to_join = asyncio.Event(), cluster[3].links.request_to_join

        async def heard_out(address: Address, owner: Owner, founds: bool, shards: int) -> PeerConnection:
            connection = await request_to_join(address, owner, founds, shards)
            connection.lost.add_done_callback(lambda _: has_asked.set())
            return connection

        monkeypatch.setattr(cluster[3].links, "request_to_join", heard_out)
        taking = [asyncio.create_task(take(cluster[node], found)) for node, found in places.items()]
        await asyncio.wait_for(has_asked.wait(), deadline(WAIT_S))
        assert [found.trouble for found in places.values()] == [None, None]
        assert not cluster.said("refused a node")
        assert not cluster.said("not admitted to")
        assert cluster[1].links.visitors.report() == []
        await cluster.start(2)
        await asyncio.wait_for(asyncio.gather(*taking), deadline(WAIT_S))
        assert {node.identity.cluster_id for node in cluster.nodes.values()} == {cluster[1].identity.cluster_id}
        assert [cluster[node].identity.disk_number for node in (1, 3)] == [0, 0]
