"""An ID in `X-Riverbus-Hook` names one event, whatever happens to the log that has queued the event."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from riverbus.commands import (
    COUNTS,
    MEMBERS,
    CountSubscribers,
    Hook,
    HooksSeen,
    LevelSet,
    PresenceMember,
    PresenceUpdate,
    QueueHooks,
)
from riverbus.core.model.levels import HOOK_TAGS
from riverbus.core.pusher.hook_request import signed_request
from riverbus.core.state.restore import fed_with
from riverbus.messages.pusher import Webhook
from tests.core.pusher.attending import APP, edge_of
from tests.core.pusher.test_hooks import URL, FakePoster, waiting
from tests.core.state.shard import Shard
from tests.golden import test_golden
from tests.golden.record import slices_of

ROOM = b"1:presence-room"
EVENT = Hook("client_event", ROOM, b'{"data":"{}"}')
SOURCES = {
    "queued": QueueHooks((EVENT,)),
    "seen": HooksSeen(1, 1, (EVENT,)),
    "member": PresenceUpdate(1, (PresenceMember(ROOM, b"ann", hooks=MEMBERS),)),
    "count": CountSubscribers(((b"1:chat", 3),)),
}


def pending(shard: Shard) -> dict[str, dict]:
    """Returns the queued events by ID, as a receiver would see them."""
    headers, body = signed_request(APP, {0: shard.machine.keyspace.tables.hooks.after(0)}, 0, APP.secret)
    return dict(zip(headers["X-Riverbus-Hook"].split(","), json.loads(body)["events"], strict=True))


def copy_of(shard: Shard) -> Shard:
    copy = Shard()
    copy.machine = fed_with(slices_of(shard.machine)).finish()
    return copy


@pytest.mark.parametrize("command", SOURCES.values(), ids=SOURCES)
def test_replicas_agree_on_ids_and_diverged_logs_share_only_their_common_events(command):
    original = Shard()
    original.do(PresenceUpdate(1, (PresenceMember(b"1:chat", b"", hooks=COUNTS),)))
    original.do(QueueHooks((Hook("cache_miss", b"1:cache-a"),)))
    common = pending(original)
    replica, later, detoured = copy_of(original), copy_of(original), copy_of(original)
    later.at_ms += 1  # the entry itself differs
    detoured.publish(b"other", b"message")  # only an earlier entry differs
    for shard in (original, replica, later, detoured):
        shard.do(command)
        assert pending(shard).items() >= common.items()
    assert pending(replica) == pending(original)
    assert len(pending(original) | pending(later) | pending(detoured)) == len(common) + 3


def test_an_event_from_before_the_upgrade_keeps_the_id_that_the_previous_release_sends():
    shard = Shard(level=HOOK_TAGS - 1)
    shard.do(QueueHooks((EVENT,)))
    shard.do(LevelSet(HOOK_TAGS))
    shard.do(QueueHooks((EVENT,)))
    old, new = pending(shard)
    assert old == "0-1"
    assert new.startswith("0-2-")
    assert list(pending(shard).values()) == [{"name": "client_event", "channel": "presence-room", "data": "{}"}] * 2


def test_a_queue_that_an_earlier_release_stored_is_delivered_with_its_ids(make_node, tmp_path):
    stored = Path(test_golden.__file__).with_name("level-14")  # stored by 0.7, in the format that 0.8 kept
    machine = test_golden.snapshot_of(stored, test_golden.volume_of(stored, tmp_path))
    queued = list(machine.keyspace.tables.hooks.waiting)
    assert len(queued) > 70
    node = make_node()
    tables = node.machines[0].keyspace.tables
    tables.hooks = machine.keyspace.tables.hooks
    tables.recount()
    webhook = Webhook(url=URL, events=tuple({hook.name for _, hook in queued}))
    poster = edge_of(node, replace(APP, prefix=b"", webhooks=(webhook,))).hooks.poster = FakePoster()
    for _ in range(2 * len(queued)):
        node.settle()
        poster.answer()
        node.advance(0.3)
    ids = [each for _, headers, _ in poster.requests for each in headers["X-Riverbus-Hook"].split(",")]
    assert dict(zip(ids, poster.take(), strict=True)) == {
        f"0-{number}": {"name": name, "channel": channel.decode()}
        | ({"stream": channel.decode()} if name.startswith("stream_") else {})
        | json.loads(more)
        for number, (name, channel, more) in queued
    }
    assert not waiting(node)
