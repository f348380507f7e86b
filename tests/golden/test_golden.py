"""What earlier versions wrote to disk and to each other is read as it was meant, for ever.

Each directory beside this file is a set that one version stored (`record.py`): a log with every operation and the
running hash after each entry, a snapshot with its trees, a backup, every frame between nodes, and the data directory of
a node that was killed. Exchange two codes or two fields, and this fails.
"""

from __future__ import annotations

import shutil
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple, get_args

import pytest

import riverbus
from riverbus._native import Run, Volume
from riverbus.commands import HGetAll, LRange, SMembers, Transaction, Ttl, XLen, XPending, ZMScore, ZRange
from riverbus.commands.sorted_sets import RangeEnd
from riverbus.core.model.levels import KNOWN_GUARDS, LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.state.backup import BackupReader, states
from riverbus.core.state.entries import BATCH, decode_entry, encode_batch
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import TYPES, refusal_at
from riverbus.core.state.replies import OUT_OF_MEMORY
from riverbus.core.state.restore import Restore
from riverbus.core.state.snapshot.archive_records import ARCHIVE, PINNED, Totals
from riverbus.core.state.snapshot.records import CLUSTER
from riverbus.core.state.snapshot.writer import FRAME, MAGIC, RECORD, RECORD_END, RECORD_HEAD
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.runtime.config.added_apps import read_app
from riverbus.wire.peers.frame_types import Frame, OtherVersion
from riverbus.wire.peers.frames import BULK, HANDSHAKE, LINK, RETIRED_KINDS, FrameDecoder, FrameError, encode
from tests.core.state.batches import results_in
from tests.core.state.shard import TOO_SMALL, plain
from tests.core.state.streams.over_http import messages_of, page_of
from tests.golden import (
    drafted_scripts,
    full_tables,
    http_streams,
    level_8,
    level_9,
    level_10,
    level_12,
    level_15,
    level_16,
)
from tests.golden.apps import APP_ROWS
from tests.golden.drafted_scripts import DRAFTED_SCRIPTS
from tests.golden.functions import LIBRARIES
from tests.golden.level_13 import SEQUENCE
from tests.golden.record import GUARDS, HEADER, entry_of, slices_of, torn
from tests.golden.revocations import REVOKED, WITHDRAWN
from tests.golden.story import ENTRIES, FRAMES, LAST, OVERTAKEN, START_MS, STEP_MS, TOO_MUCH, Messages

# The oldest first: each has the entries of the one before, and more.
SETS = [each.parent for each in sorted(Path(__file__).parent.glob("*/entries.txt"), key=lambda it: it.stat().st_size)]
each_set = pytest.mark.parametrize("stored", SETS, ids=lambda path: path.name)


def entries_of(stored: Path) -> list[tuple[str, bytes]]:
    lines = [line.split() for line in (stored / "entries.txt").read_text().splitlines()]
    return [(running_hash, bytes.fromhex(data)) for running_hash, data in lines]


def volume_of(stored: Path, scratch: Path) -> Volume:
    if (trees := stored / "history.zip").exists():
        shutil.unpack_archive(trees, scratch)
    return Volume.open(scratch, 1 << 20, 1000)


def records_in(slices):
    """Yields the type and the payload of each record of a snapshot."""
    data, at = b"".join(each[FRAME.size :] for each in slices), 0
    while at < len(data):
        kind, size = RECORD.unpack_from(data, at)
        at += RECORD.size + size
        yield kind, data[at - size : at]


def state_of(machine: StateMachine) -> list[object]:
    """Its snapshot. Trees differ among replicas, so what they hold stands for the records about them."""
    slices, store = list(slices_of(machine)), machine.keyspace.store
    if not store.stored_max:
        return slices
    found = [Totals.of(machine.keyspace)]
    for kind, payload in records_in(slices):
        found.append(kind if kind in (ARCHIVE, PINNED, RECORD_END) else (kind, payload))
    for each in sorted((channel for channel in store if channel.is_on_disk), key=lambda channel: channel.name):
        found.append((each.name, each.last_id, each.dropped_id, each.added, store.catalog.keys.encode(each)))
        found.append(machine.range(each.name, ID_MIN, ID_MAX))
    return found


def snapshot_of(stored: Path, volume: Volume | None = None) -> StateMachine:
    restore = Restore(Rules(), volume)
    for line in (stored / "snapshot.txt").read_text().split():
        restore.feed(bytes.fromhex(line))
    return restore.finish()


def meaning_of(data: bytes) -> NamedTuple | Rules | list[NamedTuple]:
    """What an entry says, in the form of `ENTRIES`."""
    [batch] = decode_entry(data).batches
    if len(batch.ops) > 1:
        return batch.ops
    [op] = batch.ops
    return Messages(op.channel, op.kind, op.payloads()) if isinstance(op, Run) else op


@each_set
def test_a_stored_log_means_what_was_written(stored: Path) -> None:
    *entries, (_, last) = entries_of(stored)
    assert [meaning_of(data) for _, data in entries] == list(ENTRIES[: len(entries)])
    assert meaning_of(last) == LAST[0]


@each_set
def test_a_stored_log_gives_the_state_that_it_gave(stored: Path) -> None:
    machine = StateMachine(Rules())
    for index, (running_hash, data) in enumerate(entries_of(stored), 1):
        applied = machine.apply(index, data)
        jump_ms = level_15.JUMP_MS if meaning_of(data) == level_15.JUMP else 0
        assert applied.time_ms == START_MS + (index - 1) * STEP_MS + jump_ms
        assert machine.running_hash.hex() == running_hash, f"entry {index}: {meaning_of(data)}"
        machine.invariants()


def test_transactions_that_level_5_left_half_done_replay_so_and_level_6_refuses_them() -> None:
    def replies_in(name):
        machine = StateMachine(Rules())
        for index, (_, data) in enumerate(entries_of(Path(__file__).with_name(name)), 1):
            [result] = results_in(machine.apply(index, data))
            if getattr(meaning_of(data), "commands", None) in (TOO_MUCH.commands, OVERTAKEN.commands):
                yield plain(result.reply)

    half_done = [[1, OUT_OF_MEMORY.text], [1, TOO_SMALL]]
    assert list(replies_in("level-05")) == half_done
    assert list(replies_in("level-06")) == [*half_done, OUT_OF_MEMORY.text, None]


def test_drafted_effects_count_only_at_their_index() -> None:
    machine, first = StateMachine(Rules()), drafted_scripts.FIRST_INDEX
    entries = [entry_of(at, what) for at, what in enumerate(ENTRIES[: first + 2])]
    assert tuple(map(meaning_of, entries[-3:])) == drafted_scripts.DRAFTED_SCRIPTS
    outcomes = [machine.apply(index, data).results[0].outcomes for index, data in enumerate(entries, 1)]
    assert outcomes[-3:] == [[1, *drafted_scripts.ANSWERS], [0, None], [None]]
    assert (machine.keyspace.find(b"drafted").value, machine.length(b"drafted:stream")) == (b"1", 2)


@each_set
def test_a_stored_snapshot_restores_the_state_of_its_log(stored: Path, tmp_path: Path) -> None:
    restored = snapshot_of(stored, volume_of(stored, tmp_path))
    replayed = StateMachine(Rules())
    for index, (_, data) in enumerate(entries_of(stored)[:-1], 1):
        replayed.apply(index, data)
    assert restored.running_hash == replayed.running_hash
    assert state_of(restored) == state_of(replayed)


@pytest.mark.parametrize(
    "backup", sorted(Path(__file__).parent.glob("*/data.backup")), ids=lambda path: path.parent.name
)
def test_a_stored_backup_has_the_state_of_its_log_before_and_after_a_restore(backup: Path) -> None:
    replayed = StateMachine(Rules())
    for index, (_, data) in enumerate(entries_of(backup.parent)[:-1], 1):
        replayed.apply(index, data)
    with backup.open("rb") as file:
        reader = BackupReader(file)
        assert reader.header == HEADER.with_guards(GUARDS if replayed.level >= KNOWN_GUARDS else None)
        found = [(machine.level, state_of(machine)) for _, machine in states(reader)]
    left = torn(replayed, found[1][0])
    assert [slices for _, slices in found] == [state_of(machine) for machine in (replayed, left)]


def test_the_last_release_reads_a_snapshots_level_or_magic_before_any_record_that_it_lacks(tmp_path: Path) -> None:
    released = Path(__file__).with_name(f"level-{LEVEL - 1}") / "snapshot.txt"
    known = dict(records_in(map(bytes.fromhex, released.read_text().split())))
    written = dict(records_in(slices_of(snapshot_of(SETS[-1], volume_of(SETS[-1], tmp_path)))))
    has_new_magic = written[RECORD_HEAD][: len(MAGIC)] != known[RECORD_HEAD][: len(MAGIC)]
    assert has_new_magic or set(takewhile(CLUSTER.__ne__, written)) <= known.keys()


def test_stored_collections_and_streams_apart_hold_what_was_written() -> None:
    stored = Path(__file__).with_name("level-08")
    check_contents(snapshot_of(stored), is_torn=False)
    with (stored / "data.backup").open("rb") as file:
        for (_, machine), is_torn in zip(states(BackupReader(file)), (False, True), strict=True):
            check_contents(machine, is_torn)


def check_contents(machine: StateMachine, is_torn: bool) -> None:
    def ask(command):
        return plain(machine.query(command, START_MS))

    for key, fields in level_8.HASHES.items():
        expired = key == b"hash" and is_torn  # the restore comes after its time to live
        found = dict(zip(ask(HGetAll(key, "hkeys")), ask(HGetAll(key, "hvals")), strict=True))
        assert found == ({} if expired else fields)
    for key, members in level_8.MEMBERS.items():
        [found] = ask(SMembers(key))
        assert sorted(found) == members
    for key, scores in level_8.SCORES.items():
        assert ask(ZRange(key, RangeEnd(0, False), RangeEnd(-1, True))) == list(scores)
        assert ask(ZMScore(key, tuple(scores))) == list(scores.values())
    for key, values in level_8.LISTS.items():
        assert ask(LRange(key, 0, -1)) == values
    assert [ask(XLen(b"apart:" + name)) for name in (b"older", b"newer", b"group")] == [1, 1, 2]


def test_stored_history_on_disk_holds_what_was_written(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-09")
    with (stored / "data.backup").open("rb") as file:
        _, backed_up = next(states(BackupReader(file)))
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), backed_up):
        check_contents(machine, is_torn=False)
        on_disk = {channel.name for channel in machine.keyspace.store if channel.is_on_disk}
        assert on_disk == {*level_9.STREAMS, *level_9.MOVED, b"disk:moved", b"disk:long", b"disk:capped"}
        held = {name: machine.range(name, ID_MIN, ID_MAX) for name in on_disk}
        for name, times in level_9.STREAMS.items():
            assert [(each.id.ms, each.body) for each in held[name]] == [(ms, level_9.body_of(ms)) for ms in times]
        kept = len(held[b"disk:long"])
        assert level_9.LONG * 3 / 4 < kept < level_9.LONG
        for name, end, count in ((b"disk:moved", 3, 3), (b"disk:capped", 11, 9), (b"disk:long", level_9.LONG, kept)):
            assert [each.body for each in held[name]] == list(map(level_9.payload_of, range(end - count, end)))
        assert plain(machine.query(XPending(b"pinned", b"g"), START_MS))[0] == 1
        assert 86_000 < machine.query(Ttl(b"expiring", True), START_MS) <= 86_400


def test_stored_users_have_their_versions_and_a_flushed_database_stays_empty(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-10")
    with (stored / "data.backup").open("rb") as file:
        _, backed_up = next(states(BackupReader(file)))
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), backed_up):
        space = machine.keyspace
        assert {name: user.version for name, user in space.tables.users.users.items()} == level_10.VERSIONS
        assert space.store.database_flushes[level_10.DATABASE].keys == 1  # the stream on disk waits for a sweep
        assert [space.see(name, START_MS) for name in level_10.DELETED] == [None, None]
        assert space.see(level_10.SPARED, START_MS).value == b"kept"


def test_stored_revocations_keep_their_seconds_and_their_order(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-15")
    with (stored / "data.backup").open("rb") as file:
        backed_up = [machine for _, machine in states(BackupReader(file))]
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), *backed_up):
        table = machine.keyspace.tables.revocations
        assert [row[:4] for row in table.since()] == REVOKED + WITHDRAWN
        assert 0 < table.stamp_of("1", "ann", "*") < table.stamp_of("1", "ann", "private-team") == table.stamp


def test_stored_revocations_have_followed_a_correction_of_the_clocks(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-16")
    with (stored / "data.backup").open("rb") as file:
        backed_up = [machine for _, machine in states(BackupReader(file))]
    moved = [row[2] - level_16.BACK_S for row in (*REVOKED, *WITHDRAWN, ("16", "zoe", level_16.AHEAD_S))]
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), *backed_up):
        rows = machine.keyspace.tables.revocations.since()
        assert [(row.until_s, row.step) for row in rows] == [(second, 3) for second in (*moved, level_16.AHEAD_S)]


def test_stored_webhook_events_have_their_time_and_their_progress(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-16")
    with (stored / "data.backup").open("rb") as file:
        backed_up = [machine for _, machine in states(BackupReader(file))]
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), *backed_up):
        queue = machine.keyspace.tables.hooks
        assert (dict(queue.progress), queue.outages) == ({level_16.NEXT_HOOK + 1: level_16.PROGRESS}, level_16.OUTAGES)
        assert queue.after(0)[0][1].queued_ms is None
        assert queue.after(level_16.NEXT_HOOK)[0][1].queued_ms == queue.first_report_ms - STEP_MS


def test_stored_apps_keep_their_settings_and_the_ids_that_were_used(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-10")
    with (stored / "data.backup").open("rb") as file:
        _, backed_up = next(states(BackupReader(file)))
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), backed_up):
        table = machine.keyspace.tables.apps
        assert (list(table.rows.values()), table.version, machine.rules.has_apps) == (APP_ROWS, 4, True)
        [app] = [read_app(row.settings) for row in table.present.values()]
        assert (app.prefix, app.data_max, app.grace_s, len(app.secrets)) == (b"7:", 1024, 10.0, 2)
        assert [(each.url, each.retry_s) for each in app.webhooks] == [("https://shop.example/hooks", 60.0)]


def test_a_stored_webhook_keeps_its_concurrency(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-14")
    table = snapshot_of(stored, volume_of(stored, tmp_path)).keyspace.tables.apps
    [webhook] = read_app(table.present["14"].settings).webhooks
    assert webhook.concurrency == 64


def test_stored_rules_streams_and_deadlines_of_level_15_have_their_values(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-15")
    machine = snapshot_of(stored, volume_of(stored, tmp_path))
    space = machine.keyspace
    [rule] = [each for each in machine.rules.commanded if each.match == "15:orders*"]
    assert (rule.count, rule.age_ms) == (50_000, 90_000)
    assert [each.body for each in machine.range(b"15:jobs", ID_MIN, ID_MAX)] == [b"wake"]
    assert space.find(b"15:jobs").groups[b"workers"].pending.length == 2
    assert space.tables.kept_keys.count == 1
    assert (space.find(b"15:count").value, space.find(b"15:queue")) == (b"2", None)
    assert (space.store.clock.jumped_ms, space.store.clock.ahead_ms) == (level_15.JUMP_MS, 0)
    assert {space.find(name).expire_ms for name in (b"15:dated", b"15:set", b"15:jobs")} == {level_15.DATE_MS}


def test_stored_streams_over_http_have_their_state(tmp_path: Path) -> None:
    stored, producers = Path(__file__).with_name("level-10"), (http_streams.PRODUCER,)
    with (stored / "data.backup").open("rb") as file:
        _, backed_up = next(states(BackupReader(file)))
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), backed_up):
        for name, expected in (
            (http_streams.OPEN, (False, 86_400, b"0007", producers)),
            (http_streams.CLOSED, (True, None, None, producers)),
            (http_streams.GROUPED, (True, None, None, ())),
        ):
            state, page = machine.keyspace.find(name).http, page_of(machine, name)
            assert (state.is_closed, state.ttl_s, state.seq, state.producers) == expected
            assert (page.facts.content_type, messages_of(page)) == (http_streams.TEXT, [b"one", b"two"])
        assert page_of(machine, http_streams.DELETED).status == "absent"


def test_stored_libraries_have_their_code_and_functions(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-12")
    with (stored / "data.backup").open("rb") as file:
        _, backed_up = next(states(BackupReader(file)))
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), backed_up):
        assert [each.library for each in machine.keyspace.tables.scripts.libraries.by_name.values()] == LIBRARIES


def test_stored_answers_have_their_steps_and_early_stops(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-13")
    space = snapshot_of(stored, volume_of(stored, tmp_path)).keyspace
    assert [hook.name for _, hook in space.tables.hooks.after(0)][-4:] == ["stream_failed", "stream_complete"] * 2
    for place in level_12.PLACES:
        writer = space.find(level_12.key_of(place, b"steps")).writer
        assert (writer.attempt, writer.messages, len(writer.steps)) == (2, 2, 24)
        assert space.find(level_12.key_of(place, b"early")).writer.end == "stopped"


def test_stored_answers_have_their_attempts_ends_leases_and_hooks(tmp_path: Path) -> None:
    stored = Path(__file__).with_name("level-12")
    with (stored / "data.backup").open("rb") as file:
        _, backed_up = next(states(BackupReader(file)))
    for machine in (snapshot_of(stored, volume_of(stored, tmp_path)), backed_up):
        space = machine.keyspace
        assert space.leases.count(level_12.LEASE) == 8
        hooks = [hook.name for _, hook in space.tables.hooks.after(0)]
        assert hooks[-6:] == ["stream_stopped", "stream_abandoned", "stream_abandoned"] * 2
        for place in level_12.PLACES:
            for name, expected in level_12.ANSWERS.items():
                key = space.find(level_12.key_of(place, name))
                assert (key.writer.attempt, key.writer.end, key.http.is_closed, machine.length(key.name)) == expected
                assert key.is_on_disk == (place == b"disk")


@pytest.mark.parametrize(("level", "calls"), [(12, DRAFTED_SCRIPTS[-1]), (13, SEQUENCE)])
def test_a_sequence_is_sent_in_the_bytes_of_the_lowest_level_that_has_it(level, calls) -> None:
    operation = encode_batch(1, 1, [calls])[BATCH.size :]
    assert any(data.endswith(operation) for _, data in entries_of(Path(__file__).with_name(f"level-{level}")))
    assert (refusal_at(12, calls) is None) == (level == 12)


@each_set
def test_stored_frames_mean_what_was_sent(stored: Path) -> None:
    for data, frame in zip(frames_of(stored), FRAMES, strict=False):
        assert decoded(data) == frame


def test_the_retired_frames_of_release_0_3_are_refused() -> None:
    retired = frames_of(Path(__file__).parent / "level-10", are_retired=True)
    assert len(retired) == 3
    for data in retired:
        decoder = FrameDecoder(LINK)
        decoder.feed(data)
        with pytest.raises(FrameError, match="is not allowed"):
            decoder.drain()


def frames_of(stored: Path, are_retired: bool = False) -> list[bytes]:
    frames = map(bytes.fromhex, (stored / "frames.txt").read_text().split())
    return [data for data in frames if (data[4] in RETIRED_KINDS) == are_retired]


def decoded(data: bytes) -> Frame:
    for phase in (HANDSHAKE, LINK, BULK):
        decoder = FrameDecoder(phase)
        decoder.feed(data)
        try:
            [frame] = decoder.drain()
        except FrameError:
            continue
        return frame
    raise AssertionError(f"no phase of a connection takes {data!r}")


@pytest.mark.parametrize("data", sorted(Path(__file__).parent.glob("*/data.zip")), ids=lambda path: path.parent.name)
async def test_a_node_starts_from_a_stored_directory(data: Path, tmp_path: Path) -> None:
    """It had 25 messages in a channel that keeps 15, a stream with a group, and a string; a snapshot, then more."""
    shutil.unpack_archive(data, tmp_path)

    settings = {"node": {"shards": 8}, "history": {"age": "36500d"}}
    async with riverbus.embedded(tmp_path / "data", settings) as machine:
        chat = [message.payload for message in await machine.history("chat")]
        assert chat == [b"message %d" % number for number in range(10, 25)]
        assert [entry[0] for entry in await machine.execute("XRANGE", "orders", "-", "+")] == [b"5-0", b"6-0"]
        assert await machine.execute("XPENDING", "orders", "g") == [1, b"5-0", b"5-0", [[b"ann", b"1"]]]
        assert await machine.execute("GET", "key") == b"value"


def test_every_operation_and_every_frame_is_stored() -> None:
    """Who adds one adds it to `story.py` and stores a new set."""
    newest = entries_of(SETS[-1])
    said = [op for _, data in newest for batch in decode_entry(data).batches for op in batch.ops]
    within = [command for one in said if isinstance(one, Transaction) for command in one.commands]
    assert {type(one) for one in (*said, *within)} >= set(TYPES.values())
    assert len(newest) == len(ENTRIES) + len(LAST)
    assert {type(frame) for frame in FRAMES} == set(get_args(Frame)) - {OtherVersion}
    assert frames_of(SETS[-1]) == [encode(frame) for frame in FRAMES]


@pytest.mark.parametrize("level", [12, 13])
def test_full_tables_keep_the_rows_that_they_kept(level: int) -> None:
    """Release 0.5 stored the file of level 12, and 0.6 that of level 13."""
    assert full_tables.outcomes_at(level) == (full_tables.STORED / f"level-{level}.txt").read_text().splitlines()
