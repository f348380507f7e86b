"""Writes of clients to cold streams, through a whole engine: nothing reads from the disk on the event loop."""

from dataclasses import replace

import pytest

from riverbus import limits
from riverbus._native import Volume
from riverbus.commands import StoredShare
from riverbus.core.consensus.replica import Replica
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.model.levels import LEVEL
from riverbus.core.ports.writes import Write
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_admission import commands_of, connect, eval_of
from tests.core.state.test_on_disk import PLENTY, make_cold


class HeldStorage(Storage):
    def __init__(self, volume):
        super().__init__(volume, PLENTY)
        self.jobs = []

    def run(self, job, lane, done):
        self.jobs.append((job, done))


class Node(FakeNode):
    """Its jobs take a turn, and it evicts before each."""

    is_reading = True

    def __init__(self, volume, level=LEVEL):
        self.storage = HeldStorage(volume)
        super().__init__(shards=2, level=level)

    def _open_engine(self, settings):
        return super()._open_engine(replace(settings, storage=self.storage))

    @property
    def has_log_work(self):
        return super().has_log_work and (not self.storage.jobs or self.batches.flushed > self.batches.completed)

    def settle(self):
        super().settle()
        while self.storage.jobs and self.is_reading:
            for machine in self.machines:
                machine.catalog.evict(0, PLENTY)
            job, done = self.storage.jobs.pop(0)
            job.run()
            done()
            super().settle()


def client_of(volume, is_cold=True):
    node = Node(volume)
    node.registry.interpreter = connect().node.registry.interpreter
    for queue in node.queues:
        queue.append(Write([StoredShare(PLENTY)], lambda _: None))
    client = node.connect()
    client.do(*commands_of(*[f"XADD {name} {id_} f v" for name in "abj" for id_ in (1, 2, 3)], "XGROUP CREATE j g 0"))
    client.do(*commands_of("XREADGROUP GROUP g ann COUNT 2 STREAMS j >", "ACL SETUSER ann on nopass +@all &*"))
    for machine in node.machines if is_cold else ():
        make_cold(machine)
    node.on_tick()
    node.settle()
    return client


LOOKING = {
    "xclaim": commands_of("XCLAIM j g bob 0 1 2"),
    "xautoclaim": commands_of("XAUTOCLAIM j g bob 0 0"),
    "own pending": commands_of("XREADGROUP GROUP g ann STREAMS j 0"),
    "two shards": commands_of("XREADGROUP GROUP g ann STREAMS j a > >"),
    "xdelex": commands_of("XDELEX a ACKED IDS 1 2"),
    "exec": commands_of("MULTI", "XADD a 9 f v", "XRANGE a - +", "EXEC"),
    "publishes": commands_of("MULTI", "PUBLISH a x", "PUBLISH a y", "XLEN a", "EXEC"),
    "rights": commands_of("AUTH ann any", "PUBLISH a x"),
    "scripts": [eval_of("XADD a MAXLEN 3 9 f v", "XLEN a"), eval_of("INCR n", "XRANGE b - +")],
}
OTHERS = {
    "appends": commands_of("XADD a MAXLEN 3 9 f v", "XADD new 1 f v", "XLEN new"),
    "group read": commands_of("XREADGROUP GROUP g ann STREAMS j >", "XACK j g 1"),
    "rights in a batch": commands_of("AUTH ann any", "PUBLISH j x", "PUBLISH new x", "PUBLISH a x", "PUBLISH other x"),
    "collections": commands_of("SADD new x", "SPOP new 1", "ZREMRANGEBYRANK other 0 1"),
}


@pytest.mark.sampled
@pytest.mark.parametrize("name", LOOKING | OTHERS)
def test_a_write_answers_as_if_all_were_in_memory(name):
    volume, commands = Volume.in_memory(0), (LOOKING | OTHERS)[name]
    assert repr(client_of(volume).do(*commands)) == repr(client_of(Volume.in_memory(0), False).do(*commands))
    assert volume.blocking_reads == 0


@pytest.mark.parametrize("name", LOOKING)
def test_damage_that_is_found_before_the_log_is_an_error(tmp_path, name):
    client = client_of(Volume.open(tmp_path, 0, 0))
    for file in filter(lambda path: path.is_file(), tmp_path.rglob("*")):
        file.write_bytes(bytes(file.stat().st_size))
    replies = client.do(*LOOKING[name])
    text = error_text(replies[-1] if isinstance(replies, list) else replies)
    assert ("NOPERM" if name == "rights" else "can't read its history") in text
    assert ask(client, "ECHO on") == b"on"


@pytest.mark.parametrize("name", [*LOOKING, "script that has written"])
def test_a_stuck_disk_refuses_a_write_before_the_log(name):
    client = client_of(volume := Volume.in_memory(0))
    node = client.node
    ask(client, "SET n 1")
    node.is_reading = False
    applied = [machine.applied_index for machine in node.machines]
    client.do(*LOOKING.get(name, [eval_of("INCR n", "XRANGE j - +")]))
    for _ in range(limits.COLD_STALL_TICKS):
        node.registry.poll()
    replies = client.do()
    assert error_text(replies[-1] if isinstance(replies, list) else replies).startswith("CLUSTERDOWN this node's disk")
    node.is_reading = True
    assert ask(client, "ECHO on") == b"on"
    assert ([machine.applied_index for machine in node.machines], volume.blocking_reads) == (applied, 0)


@pytest.mark.parametrize("is_far_behind", [False, True])
def test_a_read_waits_for_a_committed_entry_that_waits(monkeypatch, is_far_behind):
    monkeypatch.setattr(Replica, "is_alone", False)  # a lone node fetches before it proposes
    client = client_of(volume := Volume.in_memory(0))
    node, reader = client.node, client.node.connect()
    node.is_reading = False
    if is_far_behind:
        monkeypatch.setattr(limits, "UNAPPLIED_BYTES_MAX", 0)
    for command in commands_of("XDEL j 2", "XDEL j 3"):
        client.send(command)
        node.settle()
    reader.send(*commands_of("XLEN j"))
    node.settle()
    assert client.read() == reader.read() == []
    assert len(node.shards[0].replica._committed) == (1 if is_far_behind else 2)
    node.is_reading = True
    node.settle()
    assert (client.read(), reader.read(), volume.blocking_reads) == ([1, 1], [1], 0)
