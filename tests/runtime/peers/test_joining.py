"""A member that the network has cut off looks for the others. That is no reason to frighten an operator."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import pytest

from riverbus.core.engine import Engine
from riverbus.core.model.membership import Membership, founded, to_bytes
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.units import Address
from riverbus.runtime.membership import LocalMember
from riverbus.runtime.peers.handshake import hello_of
from riverbus.runtime.peers.joining import Joiner
from riverbus.wire.peers.frame_types import Hello, JoinRequest, Known, Role, Waits
from tests.kit.deadlines import deadline
from tests.runtime.peers.linked import WAIT_S, Cluster, Node

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]


class Members:
    """The part of an engine that knows the members, and changes them at once."""

    def __init__(self, membership: Membership) -> None:
        self.membership = membership
        self.shards = ()

    def change_members(self, edit: Callable[[Membership], Membership], changed: Callable[[Membership], None]) -> None:
        self.membership = edit(self.membership)
        changed(self.membership)


def knock_from(node: Node, port: int) -> tuple[Hello, JoinRequest]:
    return hello_of(node.identity, Role.JOINER, 0, "a process", bytes(32)), JoinRequest(f"10.0.0.1:{port}", "", "1.0")


@pytest.mark.full
async def test_a_member_that_is_cut_off_is_not_said_to_be_kept_out(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        await cluster.found()
        address, was_in_vain = cluster[2].links.address, asyncio.Event()

        def members() -> list[Address]:
            if str(knocking.trouble).startswith("cannot reach 127.0.0.1:"):
                was_in_vain.set()
            return [address]

        await cluster[2].stop()
        knocking = Joiner(cluster[1].links, JoinRequest("10.0.0.1:1", "", "1.0"), members)
        found = asyncio.create_task(knocking.run())
        await asyncio.wait_for(was_in_vain.wait(), deadline(WAIT_S))
        membership = founded(cluster[1].identity.incarnations, {})
        cluster[2].door = lambda theirs, request_to_join: Known(to_bytes(membership))
        await cluster[2].start()
        assert (await found).listed == membership.listed
        assert not cluster.said("not admitted to")


async def test_only_a_member_with_a_new_address_is_said_to_be_let_in(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        await cluster.found()
        members = Members(founded(cluster[1].identity.incarnations, {1: "10.0.0.1:1", 2: "10.0.0.2:1"}))
        place = LocalMember(Config(), cluster[2].links, lambda _: None)
        answers: list[Known | Waits] = []
        for port, said in ((1, []), (2, ["10.0.0.1:2"]), (2, ["10.0.0.1:2"])):
            place.on_join_request(cast(Engine, members), *knock_from(cluster[1], port), answers.append)
            lines: list[Any] = [
                line for line in cluster.logged.entries if line["event"] == "admitted a node to the cluster"
            ]
            assert [line["address"] for line in lines] == said
        assert [type(answer) for answer in answers] == [Known] * 3
