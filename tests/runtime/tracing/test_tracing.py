"""A node's part in a trace: it has one at a time, which ends by itself, and leaves nothing behind."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from riverbus import limits
from riverbus.commands import Sweep
from riverbus.core.ports.writes import submit_one
from riverbus.runtime.config.config import load
from riverbus.runtime.node import Node
from riverbus.runtime.tracing.recorder import Recorder
from riverbus.runtime.tracing.records import PACKED, Record, Step
from tests.kit.deadlines import within
from tests.kit.waiting import until

ANY_PORT = {"listen": "127.0.0.1:0"}


@asynccontextmanager
async def started_node(data):
    flags = {"node": {"data": data}, "resp": ANY_PORT, "admin": ANY_PORT, "peer": ANY_PORT, "http": ANY_PORT}
    node = Node(load(flags=flags, environ={}, for_development=True))
    try:
        await node.start()
        async with within(30):
            await until(lambda: node.engine is not None, "the node has its engine")
            yield node
    finally:
        await node.close()


async def ask(node: Node, step: str, **given: object) -> Any:
    told = await node.about(f"trace {step}", {name: str(value) for name, value in given.items()})
    answer = told["nodes"]["1"]
    return msgspec.json.decode(answer)


async def written(node: Node) -> None:
    done = asyncio.get_running_loop().create_future()
    node.turn.touch()
    submit_one(node.engine, 0, Sweep(), done.set_result)
    await done


def parts_of(node: Node) -> list[object]:
    """Whose functions a trace replaces."""
    engine, links, clients = node.engine, node.links, node.clients
    assert engine is not None
    shards = [part for shard in engine.shards for part in (shard.replica, shard.route, shard.keeper, shard.install)]
    own = [engine.replicas, engine.batches, engine.turns.group_commit, engine.registry, engine.fanout]
    return [engine, *own, links, clients, *shards]


def replaced(node: Node) -> int:
    """How many functions of its parts are not those of their classes."""
    return sum(callable(getattr(type(part), name, None)) for part in parts_of(node) for name in vars(part))


async def test_two_traces_at_once_are_refused_and_the_end_leaves_nothing_behind(tmp_path: Path) -> None:
    async with started_node(tmp_path / "data") as node:
        assert replaced(node) == 0
        assert await ask(node, "begin", name="a", seconds=60) == {}
        assert await ask(node, "begin", name="a", seconds=60) == {}, "the same request may come twice"
        assert "another trace" in (await ask(node, "begin", name="b", seconds=1))["refused"]
        assert replaced(node) > 10
        with pytest.raises(ValueError, match="no such trace"):
            await ask(node, "part", name="b")
        await ask(node, "end", name="b")
        assert Recorder.is_on(), "who was refused can't end it"
        await written(node)
        found = await ask(node, "part", name="a", part=0)
        records = map(Record._make, PACKED.iter_unpack(b64decode(found["records"])))
        assert {Step.TURN, Step.END, Step.BATCH, Step.PROPOSE, Step.APPLY} <= {record.step for record in records}
        assert (found["parts"], found["is_whole"]) == (1, True)
        assert (replaced(node), Recorder.is_on()) == (0, False), "what is handed out grows no more"
        await ask(node, "end", name="a")
        assert await ask(node, "begin", name="b", seconds=1) == {}
    assert not Recorder.is_on(), "a node that stops ends it"


@pytest.mark.parametrize("seconds", ["0", "-1", "61", "nan", "inf", "soon", ""])
def test_a_trace_has_a_longest_time(seconds: str) -> None:
    from riverbus.runtime.tracing.recorder import _seconds

    with pytest.raises(ValueError, match="seconds must be more than 0 and at most 60, got"):
        _seconds(seconds)


async def test_a_trace_ends_when_who_asked_is_gone_and_when_it_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def until_over() -> None:
        await until(lambda: not Recorder.is_on(), "the trace ends")

    async with started_node(tmp_path / "data") as node:
        monkeypatch.setattr(limits, "TRACE_SILENCE_S", 0.1)
        await ask(node, "begin", name="a", seconds=60)
        await until_over()
        with pytest.raises(ValueError, match="no such trace"):
            await ask(node, "part", name="a")
        monkeypatch.setattr(limits, "TRACE_SILENCE_S", 60)
        monkeypatch.setattr(limits, "TRACE_BYTES_MAX", 1000)
        await ask(node, "begin", name="b", seconds=60)
        await until_over()
        found = await ask(node, "part", name="b", part=0)
        assert not found["is_whole"]
