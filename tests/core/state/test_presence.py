"""Who is present in a shard's channels: held by the lives of nodes, told once, bounded, and in snapshots."""

from __future__ import annotations

from typing import cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus import limits
from riverbus.commands import MEMBERS, OCCUPANCY, Hook, HooksSent, PresenceMember, PresenceUpdate, QueueHooks
from riverbus.commands.bounds import STORED_NAME_BYTES_MAX
from riverbus.core.model.levels import INFO_CHANGES
from riverbus.core.model.presence import MemberChange
from riverbus.core.model.rules import Rules
from riverbus.core.state.entries import DamagedEntry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from tests.core.state.batches import decode_command, encode_command
from tests.core.state.shard import Shard, fields_of, limit_table

ANN, BOB = PresenceMember(b"c", b"ann", b"1"), PresenceMember(b"c", b"bob", b"2")


def come(origin: int, *attendees: PresenceMember) -> PresenceUpdate:
    return PresenceUpdate(origin, attendees)


def go(origin: int, *attendees: PresenceMember) -> PresenceUpdate:
    return PresenceUpdate(origin, gone=tuple((each.channel, each.member) for each in attendees))


def told(shard: Shard, command: PresenceUpdate) -> list[MemberChange]:
    """What `command` changes for those who look on."""
    shard.do(command)
    assert shard.last is not None
    return cast("list[MemberChange]", shard.last.outcome)


def test_a_member_comes_with_its_first_node_and_goes_with_its_last(shard: Shard) -> None:
    assert told(shard, come(1, ANN, BOB)) == [MemberChange(*ANN[:3], True), MemberChange(*BOB[:3], True)]
    assert told(shard, come(1, ANN)) == []
    assert told(shard, come(2, ANN._replace(info=b"new"))) == []
    assert told(shard, go(1, ANN)) == []
    assert told(shard, go(1, ANN)) == []
    assert told(shard, go(2, ANN)) == [MemberChange(*ANN[:3], False)]
    assert told(shard, go(1, BOB)) == [MemberChange(*BOB[:3], False)]
    assert not shard.machine.keyspace.tables.presence.rooms
    assert not shard.machine.keyspace.tables.presence.memory


def test_a_full_shard_takes_no_more_until_somebody_goes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", 1)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
    shard = Shard()
    told(shard, come(1, ANN))
    assert told(shard, come(1, BOB)) == []
    assert not shard.machine.keyspace.tables.presence.is_held(1, (b"c", b"bob"))
    assert told(shard, PresenceUpdate(1, (BOB,), ((b"c", b"ann"),))) == [
        MemberChange(*ANN[:3], False),
        MemberChange(*BOB[:3], True),
    ]


@pytest.mark.parametrize("level", [INFO_CHANGES - 1, INFO_CHANGES])
def test_a_new_info_is_no_departure_from_its_level_on(level: int) -> None:
    shard, ann = Shard(level=level), ANN._replace(hooks=OCCUPANCY | MEMBERS)
    shard.do(come(1, ann, BOB))
    changes = told(shard, PresenceUpdate(1, (ann._replace(info=b"new"),), (ANN[:2], BOB[:2])))
    assert [change[1:4] for change in changes] == [(b"ann", b"1", False), (b"bob", b"2", False), (b"ann", b"new", True)]
    names = [hook.name for _, hook in shard.machine.keyspace.tables.hooks.after(3)]
    old = ["member_removed", "member_removed", "channel_vacated", "channel_occupied", "member_added"]
    assert names == (["member_removed"] if level == INFO_CHANGES else old)


def test_the_hooks_that_an_app_wants_are_queued_with_the_change_itself(shard: Shard) -> None:
    nobody = PresenceMember(b"d", b"", hooks=OCCUPANCY | MEMBERS)
    shard.do(come(1, ANN._replace(hooks=OCCUPANCY | MEMBERS), BOB, nobody))
    shard.do(come(2, ANN, PresenceMember(b"e", b"cleo")))
    shard.do(go(1, ANN, BOB, nobody))
    shard.do(go(2, ANN))
    hooks = [(hook.name, hook.channel, fields_of(hook)) for _, hook in shard.machine.keyspace.tables.hooks.waiting]
    ann, bob = b'{"user_id":"ann"}', b'{"user_id":"bob"}'
    assert hooks == [
        ("channel_occupied", b"c", b"{}"),
        ("member_added", b"c", ann),
        ("member_added", b"c", bob),
        ("channel_occupied", b"d", b"{}"),
        ("member_removed", b"c", bob),
        ("channel_vacated", b"d", b"{}"),
        ("member_removed", b"c", ann),
        ("channel_vacated", b"c", b"{}"),
    ]
    assert shard.do(HooksSent((1, 3, 3, 99))) == 2
    assert list(shard.machine.keyspace.tables.hooks.waiting.values()) == [2, 4, 5, 6, 7, 8]


def test_of_too_many_hooks_the_oldest_go(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_table(monkeypatch, "HOOKS", 2)
    shard = Shard()
    assert shard.do(QueueHooks(tuple(Hook(name, b"c") for name in "abc"))) == 2
    assert [hook.name for _, hook in shard.machine.keyspace.tables.hooks.after(0)] == ["b", "c"]
    assert [hook.name for _, hook in shard.machine.keyspace.tables.hooks.after(2)] == ["c"]
    assert shard.machine.keyspace.tables.hooks.dropped == 1


def test_a_damaged_operation_is_refused_before_it_is_proposed() -> None:
    too_long = bytes(STORED_NAME_BYTES_MAX + 1)
    for command in (come(-1, ANN), come(1, ANN._replace(member=too_long)), PresenceUpdate(1, gone=((too_long, b""),))):
        with pytest.raises(DamagedEntry):
            decode_command(*encode_command(command))


attendees = st.builds(
    PresenceMember, st.sampled_from([b"a", b"b"]), st.sampled_from([b"", b"x", b"y"]), st.just(b"{}"), st.integers(0, 3)
)
commands = st.builds(
    PresenceUpdate,
    st.integers(1, 3),
    st.lists(attendees, max_size=4).map(tuple),
    st.lists(attendees.map(lambda each: each[:2]), max_size=4).map(tuple),
)


def seen(machine: StateMachine) -> object:
    state = machine.keyspace.tables.presence
    rooms = state.rooms.by_channel
    members = {channel: (list(state.members(channel).items()), room.hooks) for channel, room in rooms.items()}
    return (
        members,
        list(machine.keyspace.tables.hooks.waiting.items()),
        machine.keyspace.tables.hooks.next_number,
        machine.store.memory_bytes,
    )


@pytest.mark.full
@settings(max_examples=100, deadline=None)
@given(before=st.lists(commands, max_size=8), after=st.lists(commands, max_size=8))
def test_a_snapshot_has_who_was_there_when_it_began(before: list[PresenceUpdate], after: list[PresenceUpdate]) -> None:
    shard = Shard(Rules())
    for command in before:
        shard.do(command)
    at_begin, writer = seen(shard.machine), shard.machine.begin_snapshot()
    for command in after:
        shard.do(command)
    restore = Restore(Rules())
    for piece in iter(lambda: writer.next_slice(100), None):
        restore.feed(piece)
    restored = restore.finish()
    restored.invariants()
    assert seen(restored) == at_begin
