"""A stream of large entries on disk hands out as many as one in memory, and reads few that it does not hand out."""

import pytest

from riverbus import limits
from riverbus._native import Volume
from riverbus.commands import StoredShare
from riverbus.core.model.levels import MEASURED_WORK, SERVED_MIN, UNREAD_ATTEMPTS
from riverbus.core.ports.writes import Write
from riverbus.core.state.channels import history
from tests.core.fakes import ask, xadd
from tests.core.handlers.test_admission import multi
from tests.core.local.test_write_prefetch import Node
from tests.core.state.test_on_disk import PLENTY, make_cold

ENTRY_BYTES = 100 * 1024
IN_ONE_REPLY = limits.READ_GROUP_BYTES_MAX // ENTRY_BYTES + 1
IN_ONE_PREFETCH = limits.PREFETCH_BYTES_MAX // ENTRY_BYTES


class Jobs:
    """All entries of the stream `j` are cold, pending for ann, and idle for 10 s."""

    def __init__(self, sizes=(ENTRY_BYTES,) * 300, level=UNREAD_ATTEMPTS):
        self.volume = Volume.in_memory(0)
        self.level = level
        self.node = Node(self.volume, max(level, SERVED_MIN))
        self.machine, self.client = self.node.machine(b"j"), self.node.connect()
        for queue in self.node.queues:
            queue.append(Write([StoredShare(PLENTY)], lambda _: None))
        ask(self.client, "XGROUP CREATE j g 0 MKSTREAM")
        self.ids = [self.client.do(xadd(b"j", b"f", bytes(size))).decode() for size in sizes]
        ask(self.client, f"XCLAIM j g ann 0 {' '.join(self.ids)} FORCE JUSTID")
        self.node.advance(10)

    def ask(self, line):
        make_cold(self.machine)
        self.node.on_tick()
        self.node.settle()
        self.node.apply_at(self.level)
        return ask(self.client, line)

    def claim(self, options):
        """The cursor, the claimed ids and the deleted ones."""
        cursor, claimed, deleted = self.ask(f"XAUTOCLAIM j g bob {options}")
        claimed = [each[0] if isinstance(each, list) else each for each in claimed]
        return cursor.decode(), [*map(bytes.decode, claimed)], [*map(bytes.decode, deleted)]

    def renew(self, count):
        self.ask(f"XCLAIM j g ann 0 {' '.join(self.ids[:count])} JUSTID")


@pytest.fixture
def read(monkeypatch):
    """The ids that were looked up."""
    ids, find = set(), history._native.find_messages
    monkeypatch.setattr(history._native, "find_messages", lambda log, some: ids.update(some) or find(log, some))
    return ids


@pytest.mark.parametrize("level", [UNREAD_ATTEMPTS - 1, UNREAD_ATTEMPTS])
def test_xautoclaim_returns_count_entries(level, read):
    jobs = Jobs(level=level)
    read.clear()
    assert jobs.claim("5000 0 COUNT 100") == (jobs.ids[100], jobs.ids[:100], [])
    assert (len(read), jobs.volume.blocking_reads) == (100, 0)
    assert jobs.claim("0 0 COUNT 100 JUSTID") == (jobs.ids[100], jobs.ids[:100], [])
    assert len(multi(jobs.client, "XAUTOCLAIM j g bob 0 0 COUNT 100")[0][1]) == 100
    read.clear()
    assert jobs.claim("0 0 COUNT 1000") == (jobs.ids[IN_ONE_REPLY], jobs.ids[:IN_ONE_REPLY], [])
    assert len(read) == IN_ONE_REPLY


def test_xautoclaim_reads_only_entries_that_it_returns_or_that_may_be_gone(read):
    jobs = Jobs()
    jobs.renew(250)
    jobs.ask(f"XTRIM j MINID {jobs.ids[2]}")
    jobs.ask(f"XDEL j {jobs.ids[4]}")
    read.clear()
    assert jobs.claim("5000 0 COUNT 43") == (jobs.ids[290], jobs.ids[250:290], [*jobs.ids[:2], jobs.ids[4]])
    assert 5 + 40 <= len(read) <= 5 + 43
    read.clear()
    assert jobs.claim("0 0 COUNT 1000 JUSTID") == ("0-0", [*jobs.ids[2:4], *jobs.ids[5:]], [])
    assert len(read) == 2


def test_xautoclaim_stops_early_where_it_must_read_entries_that_it_does_not_return(read):
    jobs = Jobs(level=MEASURED_WORK)
    jobs.ask(f"XDEL j {jobs.ids[-1]}")
    read.clear()
    assert jobs.claim("60000 0 COUNT 100") == (jobs.ids[160], [], [])
    assert jobs.claim("0 0 COUNT 1000 JUSTID") == (jobs.ids[IN_ONE_PREFETCH], jobs.ids[:IN_ONE_PREFETCH], [])
    assert len(read) == IN_ONE_PREFETCH


def test_small_entries_are_handed_out_whatever_the_size_of_the_others():
    jobs = Jobs([10] * 100 + [4 * limits.MIB] * 6)
    assert len(jobs.ask("XREADGROUP GROUP g ann COUNT 100 CLAIM 0 STREAMS j >")[0][1]) == 100
    assert len(jobs.ask("XREADGROUP GROUP g ann COUNT 100 STREAMS j 0")[0][1]) == 100
    assert jobs.claim("0 0 COUNT 100")[1] == jobs.ids[:100]


def test_other_commands_stop_only_at_the_limits_of_a_stream_in_memory(read):
    jobs = Jobs()
    read.clear()
    assert len(jobs.ask("XREADGROUP GROUP g ann STREAMS j 0")[0][1]) == IN_ONE_REPLY
    assert len(read) <= IN_ONE_REPLY + 1
    assert len(jobs.ask(f"XCLAIM j g bob 0 {' '.join(jobs.ids[:100])}")) == 100
    assert len(jobs.ask("XREADGROUP GROUP g bob COUNT 100 STREAMS j >")[0][1]) == 100
    assert len(jobs.ask("XREAD COUNT 200 STREAMS j 0")[0][1]) == 200
    assert [len(jobs.ask(f"{each} COUNT 200")) for each in ("XRANGE j - +", "XREVRANGE j + -")] == [200, 200]
