"""Snapshots that a backup or a new member asks for, and the order in which snapshots and the log change on disk."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from riverbus._native import Log, LogDamaged
from riverbus.core.consensus.shard import Shard
from riverbus.core.consensus.snapshot_keeper import read_descriptor
from riverbus.core.model.rules import Rules
from riverbus.core.state.restore import Restore
from riverbus.limits import GIB, KIB, MIB
from riverbus.messages.peer import PeerMessage, RaftMessage
from tests.core.churn import Client, Node
from tests.core.storage.history.disk_node import DiskNode
from tests.faults.churn import request
from tests.native.raft.cluster import make_raft


def node_with_a_message() -> tuple[Node, Shard]:
    node = Node(age_ms=60_000, snapshot_log_s=10_000.0, shards=1)
    Client(node).send(request("PUBLISH", "news", "one"))
    for _ in range(5):
        node.turn()
    return node, node.engine.shards[0]


def turn_until_told(node: Node, told: list[str | None]) -> None:
    for _ in range(100):
        if told:
            return
        node.turn()
    raise AssertionError("nobody was told")


def test_a_snapshot_that_is_asked_for_has_all_that_is_applied_by_then() -> None:
    node, shard = node_with_a_message()
    assert shard.keeper.last is None, "none is due"
    applied, told = shard.replica.applied_index, list[str | None]()
    shard.keeper.take(told.append)
    turn_until_told(node, told)
    assert told == [None]
    assert shard.keeper.last is not None
    assert shard.keeper.last.index >= applied
    taken = shard.keeper.taken
    shard.keeper.take(told.append)
    assert told == [None, None], "nothing is new: the last one will do"
    assert shard.keeper.taken == taken


def test_no_snapshot_is_taken_at_the_index_of_one_that_is_being_fetched(monkeypatch) -> None:
    node, shard = node_with_a_message()
    fetched = shard.replica.applied_index + 1
    monkeypatch.setattr("riverbus.core.consensus.snapshot_install.Raft", Mock(peek_snapshot=lambda _: (fetched,)))
    shard.install.on_raft_snapshot(2, b"a message")
    for index in (fetched, fetched + 1):  # the log catches up meanwhile
        Client(node).send(request("PUBLISH", "news", "more"))
        for _ in range(5):
            node.turn()
        assert shard.replica.applied_index == index
        assert shard.keeper.begin(node.now) == (index != fetched)


def test_a_snapshot_that_was_fetched_in_vain_makes_room_for_the_next(monkeypatch) -> None:
    node, shard = node_with_a_message()
    own = shard.replica.applied_index
    stored = [own - 1, own, own + 1]
    monkeypatch.setattr(node.snapshots, "indexes", lambda _: list(stored))
    monkeypatch.setattr(node.snapshots, "delete", lambda _, index: stored.remove(index))
    monkeypatch.setattr("riverbus.core.consensus.snapshot_install.Raft", Mock(peek_snapshot=lambda _: (own + 2,)))
    shard.install.on_raft_snapshot(2, b"a message")
    assert stored == [own - 1, own]


def test_who_asked_is_told_why_a_snapshot_can_not_be_written() -> None:
    node, shard = node_with_a_message()
    told: list[str | None] = []
    commit, node.snapshots.commit = node.snapshots.commit, lambda done: done("the disk is full")
    shard.keeper.take(told.append)
    turn_until_told(node, told)
    assert told == ["the disk is full"]
    assert node.engine.warnings() == {"snapshots": "snapshots can't be written, so the log grows: the disk is full"}
    node.snapshots.commit = commit
    told.clear()
    shard.keeper.take(told.append)
    turn_until_told(node, told)
    assert told == [None], "the next one works"
    assert node.engine.warnings() == {}


def test_a_state_that_comes_from_the_leader_meanwhile_will_do_as_well() -> None:
    _, shard = node_with_a_message()
    told: list[str | None] = []
    shard.keeper.take(told.append)
    assert shard.keeper.begin(0.0)
    shard.keeper.on_installed(shard.replica.applied_index)
    assert told == [None]
    assert shard.keeper.last is not None
    assert shard.keeper.last.index == shard.replica.applied_index
    assert not shard.keeper.is_busy


def test_a_newcomer_does_not_wait_for_a_snapshot_that_began_without_it(monkeypatch: pytest.MonkeyPatch) -> None:
    node, shard = node_with_a_message()
    sent: list[PeerMessage] = []
    monkeypatch.setattr(node.engine.links, "send", lambda _, message: sent.append(message))
    log = Log.in_memory(2)
    newcomer = make_raft(log, 2, group=0)

    def talk() -> None:
        """The newcomer says that it has nothing."""
        for _ in range(15):
            node.turn()
            while sent:
                if isinstance(message := sent.pop(0), RaftMessage):
                    newcomer.step(message.data, 1)
            answers = [] if (ready := newcomer.ready()) is None else ready.send_now
            log.flush()
            log.sync()
            answers += newcomer.persisted(log.completed())
            node.engine.inbox.on_messages(2, [RaftMessage(0, data) for _, data in answers])

    node.snapshots.backlog_bytes = GIB  # the disk is slow
    assert shard.keeper.begin(node.now)
    added_at, _ = shard.replica.raft.propose_conf([("learner", 2)], b"")
    shard.replica.advance()
    talk()
    assert shard.replica.raft.snapshot_wanted() is not None
    node.snapshots.backlog_bytes = 0
    told: list[str | None] = []
    shard.keeper.take(told.append)
    turn_until_told(node, told)
    assert shard.keeper.last_index >= added_at
    assert shard.keeper.taken == 1


def test_no_other_shard_begins_a_snapshot_while_one_waits_for_the_disk() -> None:
    node = Node(age_ms=60_000, snapshot_log_s=0.1, shards=4)
    node.snapshots.backlog_bytes = GIB
    Client(node).send(b"".join(request("PUBLISH", f"news.{number}", "one") for number in range(40)))
    for _ in range(150):
        node.turn()
    assert sum(shard.keeper.writer is not None for shard in node.engine.shards) == 1


def test_a_peer_that_waits_for_a_snapshot_gets_one_though_early_entries_are_never_committed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node, shard = node_with_a_message()
    Client(node).send(request("BUS.RULE", "SET", "ticks", "DURABILITY", "memory"))
    for _ in range(5):
        node.turn()
    monkeypatch.setattr(node.engine, "on_log", lambda: None)
    Client(node).send(request("PUBLISH", "ticks", "early"))
    for _ in range(5):
        node.turn()
    replica = shard.replica
    assert replica.machine.store.messages == 2
    assert not shard.keeper.begin(node.now)
    assert not shard.keeper.begin(node.now + 60), "nobody waits for it"
    monkeypatch.setattr(replica, "raft", Mock(wraps=replica.raft, snapshot_wanted=lambda: replica.applied_index))
    assert not shard.keeper.begin(node.now + 1)
    assert shard.keeper.begin(node.now + 60)
    assert shard.keeper.writer is not None
    restore = Restore(Rules())
    while (framed := shard.keeper.writer.next_slice(GIB)) is not None:
        restore.feed(framed)
    state = restore.finish()
    assert (state.applied_index, state.store.messages) == (replica.applied_index, 1)
    assert state.running_hash == replica.running_hash


@pytest.mark.parametrize("end", ["the peer goes down", "the log outgrows the history"])
def test_the_log_is_kept_for_a_peer_that_has_yet_to_fetch_the_history(monkeypatch, end) -> None:
    up = {2}
    monkeypatch.setattr("tests.core.lone_node.NoLinks.is_up", lambda _, peer: peer in up)
    monkeypatch.setattr("tests.core.lone_node.NoLinks.send", lambda *_: None)
    node = DiskNode(snapshot_log_bytes=MIB)
    monkeypatch.setattr(node.engine.membership.regrouping, "on_tick", lambda *_: None)  # it would remove the peer
    replica = node.engine.shards[0].replica

    def first_after_writes() -> int:
        for _ in range(8):
            node.add(["s"], 600 * KIB)
        node.snapshot()
        return node.log.first_index(0)

    first = first_after_writes()
    replica.raft.propose_conf([("learner", 2)], b"")
    replica.advance()
    assert first_after_writes() == first
    if end == "the peer goes down":
        up.clear()
    else:
        node.send(("DEL", "s"))
    assert first_after_writes() > first


def write_snapshot(node: Node, shard: Shard):
    """Writes a snapshot's file, and returns the callback that reports whether the file is durable."""
    assert shard.keeper.begin(node.now)
    for _ in range(100):
        shard.keeper.on_turn()
    [done] = node.snapshots.committed
    node.snapshots.committed = []
    return done


def publish_more(node: Node) -> None:
    Client(node).send(request("PUBLISH", "news", "more"))
    for _ in range(5):
        node.turn()


@pytest.mark.parametrize("failure", [None, "the disk is full"])
def test_the_log_names_a_snapshot_only_when_its_file_is_durable(failure) -> None:
    node, shard = node_with_a_message()
    done = write_snapshot(node, shard)
    assert read_descriptor(node.log, 0) is None
    done(failure)
    assert (read_descriptor(node.log, 0) is None) == bool(failure)


def test_a_snapshot_records_the_term_of_its_last_entry() -> None:
    node, shard = node_with_a_message()
    shard.replica.term += 1
    write_snapshot(node, shard)(None)
    assert shard.keeper.last.term == shard.replica.applied_term


@pytest.mark.parametrize("obstacle", ["a half-applied entry", "a later membership"])
def test_no_snapshot_begins_from_a_state_that_belongs_to_no_single_entry(monkeypatch, obstacle) -> None:
    node, shard = node_with_a_message()
    replica = shard.replica
    if obstacle == "a half-applied entry":
        monkeypatch.setattr(replica.machine.store, "is_midway", True)
    else:
        monkeypatch.setattr(replica, "raft", Mock(wraps=replica.raft, conf_state=lambda _: None))
    assert not shard.keeper.begin(node.now)


def test_a_snapshot_that_an_installed_snapshot_has_overtaken_is_not_recorded() -> None:
    node, shard = node_with_a_message()
    done = write_snapshot(node, shard)
    publish_more(node)
    shard.keeper.on_installed(shard.replica.applied_index)
    done(None)
    assert read_descriptor(node.log, 0).index == shard.replica.applied_index


def test_the_previous_snapshot_is_deleted_only_when_the_record_of_the_next_is_on_disk(monkeypatch) -> None:
    node, shard = node_with_a_message()
    stored = [shard.replica.applied_index - 1]
    monkeypatch.setattr(node.snapshots, "indexes", lambda _: list(stored))
    monkeypatch.setattr(node.snapshots, "delete", lambda _, index: stored.remove(index))
    for batch in (100, 200):  # the log batch that contains the record
        previous, newest = stored[0], shard.replica.applied_index
        stored.append(newest)
        write_snapshot(node, shard)(None)
        for flushed in (batch - 1, batch):
            shard.keeper.on_tick(node.now, flushed, completed=batch - 1)
            assert stored == [previous, newest]
        shard.keeper.on_tick(node.now, batch, completed=batch)
        assert stored == [newest]
        publish_more(node)


@pytest.mark.parametrize("trailing_bytes", [0, MIB])
def test_the_log_keeps_every_entry_after_the_newest_snapshot(monkeypatch, trailing_bytes) -> None:
    monkeypatch.setattr("riverbus.core.consensus.snapshot_keeper._MARK_BYTES", 1)
    node, shard = node_with_a_message()
    monkeypatch.setattr(shard.keeper, "_trailing_bytes", trailing_bytes)
    done = write_snapshot(node, shard)
    publish_more(node)
    shard.keeper.on_tick(node.now, 0, 0)
    done(None)
    assert node.log.first_index(0) <= shard.keeper.last_index + 1
    shard.keeper.cut()
    assert node.log.first_index(0) == shard.keeper.last_index + 1 <= shard.replica.applied_index


def test_a_node_does_not_start_if_its_snapshot_cannot_be_read() -> None:
    node, shard = node_with_a_message()
    write_snapshot(node, shard)(None)
    with pytest.raises(LogDamaged, match="cannot be read"):
        node.restart()  # this node's snapshots keep no data
