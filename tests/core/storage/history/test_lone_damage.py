"""A lone node with a damaged file refuses what needs it, names it, and loses nothing. The files are real."""

import random
import shutil
from dataclasses import replace
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus._native import Volume
from riverbus.core.consensus.damage_check import DamageCheck
from riverbus.core.consensus.replica import Replica
from riverbus.limits import TICK_S
from tests.core.churn import Client
from tests.core.storage.history.disk_node import DiskNode, HeldStorage
from tests.faults.churn import request


class FileNode(DiskNode):
    def __init__(self, path, **settings):
        (path / "history").mkdir()
        self.path = path / "history"
        super().__init__(**settings)

    def _open_engine(self, settings):
        self.snapshots = self.kept
        self.storage = HeldStorage(Volume.open(self.path, 0, settings.origin << 32), self.cache_bytes)
        return super(DiskNode, self)._open_engine(replace(settings, storage=self.storage))

    def _start(self, settings):
        with patch.object(type(self), "has_log_work", False), patch("riverbus.core.engine.Engine.unready", list):
            super()._start(settings)
        self.until(lambda: not (self.has_log_work or self.engine.unready()), TICK_S)

    def ask(self, *lines):
        """What the node answers to a pipeline."""
        client, said = Client(self), bytearray()
        client.output.write = said.extend
        client.send(b"".join(request(*line.split()) for line in (*lines, "ECHO end")))
        self.until(lambda: said.endswith(b"$3\r\nend\r\n") or client.session.is_closed, TICK_S)
        client.session.on_closed()
        return said.decode().removesuffix("$3\r\nend\r\n").strip()

    def table(self, kind):
        return self.path / f"{getattr(self.archive, kind)[0].id:016x}" / "000000.table"

    def take_snapshot(self):
        """Returns why it failed."""
        told = []
        self.engine.shards[0].keeper.take(told.append)
        self.until(lambda: told)
        return told[0]


def cold_node(path, *lines, **settings):
    node, dice = FileNode(path, **settings), random.Random(1)
    node.ask("SET kept 1", *[f"XADD s * f {dice.randbytes(100).hex()}" for _ in range(20)], "XADD t * f v", *lines)
    node.snapshot()
    node.restart()
    return node


def flip(path, at=40):
    data = bytearray(path.read_bytes())
    data[at] ^= 4
    path.write_bytes(data)


DAMAGES = {
    "data": flip,
    "footer": lambda table: flip(table, -3),
    "truncated": lambda table: table.write_bytes(table.read_bytes()[:100]),
    "missing": lambda table: table.unlink(),
    "seal": lambda table: flip(table.with_name("seal"), 10),
    "no folder": lambda table: shutil.rmtree(table.parent),
}
NEEDS = {"layers": "XADD s * f new", "segments": "XADD s MAXLEN 5 * f new"}


@pytest.mark.sampled
@pytest.mark.parametrize("how", DAMAGES)
@pytest.mark.parametrize("kind", NEEDS)
def test_a_write_that_needs_the_file_is_refused_and_never_takes_effect(tmp_path, kind, how):
    node = cold_node(tmp_path)
    shutil.copytree(tree := node.table(kind).parent, tmp_path / "copy")
    DAMAGES[how](node.table(kind))
    for count in (2, 3):
        node.restart()
        refused, counted = node.ask(NEEDS[kind], "INCR kept").split("\r\n")
        assert refused.startswith(f"-ERR this node can't read its history: cannot read {tree}/")
        assert counted == f":{count}"
        assert str(tree) in (warning := node.engine.warnings()["damaged history"])
        assert "riverbus salvage" in warning
    assert node.take_snapshot() is None
    shutil.copytree(tmp_path / "copy", tree, dirs_exist_ok=True)
    node.restart()
    assert node.ask("XLEN s", "INCR kept") == ":20\r\n:4"
    assert "damaged history" not in node.engine.warnings()


def test_a_bit_anywhere_in_a_layer_gives_the_right_answer_or_an_error(tmp_path):
    node = cold_node(tmp_path)
    table, length = node.table("layers"), 20
    for at in range(0, table.stat().st_size, table.stat().st_size // 12):
        flip(table, at)
        node.restart()
        answer = node.ask("XADD s * f new")
        assert answer.startswith("$") or str(table) in answer
        length += answer.startswith("$")
        flip(table, at)
    node.restart()
    assert node.ask("XLEN s") == f":{length}"


def test_a_stream_with_a_damaged_segment_can_grow_and_be_deleted(tmp_path):
    node = cold_node(tmp_path)
    flip(node.table("segments"))
    assert "can't read" in node.ask("XTRIM s MAXLEN 5")
    assert node.ask("XADD s 9999999999999-0 f v", "XLEN s", "DEL s").endswith(":21\r\n:1")
    assert node.take_snapshot() is None


COMMANDS = [
    ["PUBLISH s x"],
    ["BUS.PUBLISH s x"],
    ["DEL s"],
    ["RENAME s u"],
    ["MSET kept 5 s 1"],
    ["EXPIRE s 100"],
    ["XGROUP CREATE s g 0"],
    ["XREADGROUP GROUP g me STREAMS s >"],
    ["LPOP s"],
    ["BLPOP s 0"],
    ["XAUTOCLAIM s g me 0 0"],
    ["XACKDEL s g IDS 1 1-1"],
    ["BUS.ERASE s 1-1"],
    ["CLIENT SETNAME durable:me", "SUBSCRIBE s"],
    ["BUS.SUBSCRIBE s"],
    ["XREAD BLOCK 0 STREAMS s 0"],
    ["XINFO STREAM s FULL"],
    ["MGET kept s"],
    ["WATCH s"],
    ["MEMORY USAGE s"],
    ["SCAN 0"],
    ["MULTI", "XLEN s", "EXEC"],
    ["MULTI", "INCR kept", "XADD s * f v", "EXEC"],
    ["FLUSHDB"],
]


@pytest.mark.parametrize("is_in_log", [False, True])
@pytest.mark.usefixtures("shared_streams")
def test_each_kind_of_command_gets_the_error(tmp_path, is_in_log):
    node = cold_node(tmp_path)
    node.ask(*["XADD s * f v"] * is_in_log)
    flip(table := node.table("layers"))
    node.restart()
    for lines in COMMANDS:
        assert str(table) in node.ask(*lines), lines
    assert node.ask("INFO", "INCR kept").endswith(":2")
    assert (node.take_snapshot() is not None) == is_in_log


@pytest.mark.parametrize("kind", NEEDS)
def test_acknowledged_writes_that_a_replay_cannot_apply_wait_in_the_log(tmp_path, kind):
    node = cold_node(tmp_path, "SET a 1", "SET b 1", "SET c 1")
    assert "-ERR" not in node.ask(NEEDS[kind], "MULTI", "XADD s * f v", "INCR a", "EXEC", "MSET a 7 b 7", "INCR kept")
    length = node.ask("XLEN s")
    flip(table := node.table(kind))
    for count in (3, 4):
        node.restart()
        for line in ("XLEN s", "XRANGE s - +", "XADD s * f v", "GET a", "INCR b", "TYPE b", "KEYS *", "RENAME b c"):
            assert str(table) in node.ask(line), line
        assert node.ask("INCR kept", "GET c") == f":{count}\r\n$1\r\n1"
        assert str(table) in node.take_snapshot()
    flip(table)
    node.restart()
    assert node.ask("XLEN s", "INCR b", "INCR kept") == f"{length}\r\n:8\r\n:5"


def test_an_entry_that_breaks_off_halfway_is_applied_once(tmp_path):
    node = cold_node(tmp_path)
    flip(table := node.table("segments"))
    with (
        patch.object(DamageCheck, "passed", lambda self, _: len(self._replica.submitted)),
        patch("riverbus.core.consensus.prefetch.probe", lambda *_: None),
        patch.object(Replica, "_rewind", autospec=True, side_effect=Replica._rewind) as rewind,
    ):
        first, refused, last = node.ask("INCR kept", NEEDS["segments"], "INCR kept").split("\r\n")
    assert (first, last, rewind.call_count) == (":2", ":3", 1)
    assert str(table) in refused
    assert "is in the log" in refused
    node.restart()
    assert node.ask("INCR kept") == ":4"


def test_writes_and_flushes_go_on_while_the_index_of_expiries_is_damaged(tmp_path):
    node = cold_node(tmp_path, "EXPIRE t 1000", "XGROUP CREATE s g 0")
    node.table("layers").unlink()
    node.restart()
    node.tick(2000)
    node.rest(2)
    assert node.ask("INCR kept", "XADD s 9999999999999-0 f v", "XLEN s") == ":2\r\n$15\r\n9999999999999-0\r\n:21"
    assert node.take_snapshot() is None


def test_other_channels_are_swept_beside_a_damaged_one(tmp_path):
    node, rule = FileNode(tmp_path), "BUS.RULE SET room.* STORAGE disk COUNT {} AGE 7d"
    node.ask(rule.format(100))
    for name in ("room.bad", "room.good"):
        node.ask(*[f"PUBLISH {name} x"] * 50)
        node.snapshot()
    node.restart()
    flip(node.table("segments"))
    node.ask(rule.format(10))
    node.until(lambda: node.engine.machines[0].store.get(b"room.good").length == 10)


def test_a_write_that_needs_more_fetches_than_allowed_is_proposed(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "PREFETCH_JOBS_MAX", 1)
    assert cold_node(tmp_path).ask("XTRIM s MAXLEN 5") == ":15"
