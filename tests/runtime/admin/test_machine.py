"""What a node says of its process and machine: a disk that fills up, the end of a certificate, a slow Python."""

from __future__ import annotations

import asyncio
import itertools
import re
from pathlib import Path

import pytest

from riverbus.cli.admin_client import ask
from riverbus.console.doctor import facts_of
from riverbus.runtime.admin.machine import full_in_s, is_optimised, lacks_since
from riverbus.runtime.config.config import load
from riverbus.runtime.node import Node
from tests.kit.deadlines import within
from tests.runtime.certificates import Authority

GIB = 2**30
HOUR = 3600.0
ANY_PORT = {"listen": "127.0.0.1:0"}


def falling(per_hour: float, hours: float, first: float = 10 * GIB) -> list[tuple[float, int]]:
    """Once a minute. Each quarter of an hour a snapshot of 2 GiB is there for a while."""
    minutes = range(int(hours * 60) + 1)
    return [(60.0 * at, int(first - per_hour * at / 60 - (2 * GIB if at % 15 < 5 else 0))) for at in minutes]


def test_a_disk_that_fills_up_is_foreseen() -> None:
    assert full_in_s(falling(0, 4), GIB) is None
    found = full_in_s(falling(GIB / 2, 4), GIB)
    assert found == pytest.approx((10 - 2 - 2 - 1) * 2 * HOUR, rel=0.1)  # what is free below the snapshots
    assert full_in_s(falling(GIB / 2, 0.1), GIB) is None, "too short a time to say it"
    assert full_in_s(falling(GIB / 10, 1), GIB) is None, "it is further away than can be foreseen"
    assert full_in_s(falling(-GIB, 4), GIB) is None


def test_a_follower_is_as_late_as_what_it_lacks_is_old() -> None:
    applied = [(10.0, 5), (11.0, 5), (12.0, 8), (13.0, 9)]
    assert lacks_since(applied, 9) is None
    assert lacks_since(applied, 7) == 12.0
    assert lacks_since(applied, 4) == 10.0
    assert lacks_since(applied, 0) is None, "its leader is new"


@pytest.mark.parametrize(
    ("arguments", "version", "is_fast"),
    [
        ("'--prefix=/home/x/.pyenv/versions/3.13.1' '--libdir=/home/x/lib'", "3.13.1 (main)", False),
        ("'--prefix=/opt/python' '--enable-optimizations' '--with-lto'", "3.13.1 (main)", True),
        ("'--enable-shared' '--prefix=/usr' '--with-dtrace'", "3.11.2 (main)", True),
        ("'--prefix=/opt/conda'", "3.12.1 | packaged by conda-forge |", True),
        ("", "3.13.1 (main)", True),
    ],
)
def test_a_python_without_optimisations_is_known_by_its_configuration(
    arguments: str, version: str, is_fast: bool
) -> None:
    assert is_optimised(arguments, version) is is_fast


async def test_steal_is_seen_however_long_the_node_has_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = ((100 * number, 0, 30 * number) for number in itertools.count(1))
    monkeypatch.setattr("riverbus.system.processor_ticks", ticks.__next__)

    flags = {"node": {"data": tmp_path}, "resp": ANY_PORT, "admin": ANY_PORT, "peer": ANY_PORT}
    node = Node(load(flags=flags, environ={}))
    try:
        await node.start()
        assert node.engine is not None
        for _ in range(200):  # a node looks once a second
            node._machine.poll(node.status(), 0)
        minute = (await facts_of(node.about)).machines["1"].minute
    finally:
        await node.close()
    assert (minute.stolen, minute.idle) == (0.3, 0.0)


async def test_a_node_measures_its_flushes_and_what_it_applies(tmp_path: Path) -> None:
    flags = {"node": {"data": tmp_path}, "resp": ANY_PORT, "admin": ANY_PORT, "peer": ANY_PORT}
    node = Node(load(flags=flags, environ={}))
    try:
        await node.start()
        before = [sum(each.counts) for each in (node.flushes, node.applies)]
        for _ in range(5):
            await node.publish(b"news", b"hello", b"")
        text = (await asyncio.to_thread(ask, tmp_path, "/metrics"))[1]
    finally:
        await node.close()
    for name, earlier in zip(("log_flush", "apply"), before, strict=True):
        [count] = re.findall(rf"^riverbus_{name}_seconds_count (.*)", text, re.MULTILINE)
        assert 4 <= float(count) - earlier <= 12


async def test_a_node_tells_of_its_machine(tmp_path: Path) -> None:
    certificate, key = Authority(tmp_path / "ca").issue("node", days=20)
    certificate.write_text(certificate.read_text(), encoding="utf-8-sig")
    tls = {"cert": certificate, "key": key}

    flags = {"node": {"data": tmp_path / "data"}, "resp": ANY_PORT, "admin": ANY_PORT, "peer": ANY_PORT, "tls": tls}
    node = Node(load(flags=flags, environ={}))
    try:
        await node.start()
        async with within(10):
            facts = await facts_of(node.about)
    finally:
        await node.close()
    machine = facts.machines["1"]
    assert machine.certificates["tls.cert"] == pytest.approx(20 * 86_400, abs=3600)
    assert 0 < machine.memory_bytes < machine.memory_bytes_max
    assert 0 < machine.files < machine.files_max
    assert 0 < machine.disk_free_bytes < machine.disk_bytes
    assert (machine.unready, machine.open_users, machine.leads, machine.behind_s) == ([], 0, 1, {})
