"""Event streams that come to a node or an edge with the ids of an earlier cluster, or with ids that only seem so."""

import pytest

from riverbus.messages import NotAccepted
from tests.core.gateway.rig import Home
from tests.core.pusher.test_listeners import Bus, Source
from tests.core.pusher.test_rollbacks import held_read_indexes

HOUR_MS = 3_600_000
FUTURE = "9000000000000-0"


@pytest.mark.parametrize("is_edge", [False, True])
@pytest.mark.parametrize("clock_step_ms", [HOUR_MS, -HOUR_MS])
@pytest.mark.parametrize("since", [None, "0", "-5"])
@pytest.mark.parametrize("channels", ["busy", "quiet", "busy,quiet"])
def test_a_reader_gets_one_gap_and_then_the_new_events(monkeypatch, channels, since, clock_step_ms, is_edge):
    old = Bus(shards=2)
    source = old.listen(channels, since)
    old.say("busy old")
    assert [data for _, data in source.read()] == ["old"] * ("busy" in channels)

    monkeypatch.setattr(Home, "start_ms", Home.start_ms + clock_step_ms)
    new = Bus(shards=2)
    pusher = new.home.add_gateway().pusher if is_edge else new.pusher
    names = channels.split(",")
    source.connect(pusher)
    new.home.settle()
    gaps = sorted(name for name, _ in source.read())
    assert gaps == (["gap"] if len(names) == 1 else ["busy:gap", "quiet:gap"])
    new.say("busy live", "quiet live")
    assert [data for _, data in source.read()] == ["live"] * len(names)

    source.leave()
    new.say("busy missed", "quiet missed")
    source.connect(pusher)
    new.home.settle()
    assert [data for _, data in source.read()] == ["missed"] * len(names)


@pytest.mark.parametrize("id_", ["5-0", "1600000000000-0", FUTURE])
@pytest.mark.usefixtures("shared_streams")
def test_an_explicit_id_of_xadd_is_no_sign_of_an_earlier_cluster(id_):
    bus = Bus()
    assert bus.client.do(f"XADD 1:a {id_} f v") == id_.encode()
    sources = [bus.listen("a", since) for since in (None, "0", "1-1", id_)]
    bus.say("a new")
    for source in (*sources, bus.listen("a", id_)):
        assert [data for _, data in source.read()] == ["new"]


@pytest.mark.parametrize("has_lagged", [False, True])
@pytest.mark.usefixtures("shared_streams")
def test_an_id_in_the_future_is_judged_only_after_a_read_index(monkeypatch, has_lagged):
    bus = Bus()
    asked = held_read_indexes(monkeypatch, bus)
    source = Source(bus.pusher, "a", FUTURE)
    bus.home.settle()
    asked.pop()(NotAccepted("no leader"))
    bus.say("other 1", pause_s=2)
    assert source.read() == []
    if has_lagged:
        bus.client.do(f"XADD 1:a {FUTURE} f v")
    asked.pop()(None)
    bus.home.settle()
    bus.say("a new")
    assert [name for name, _ in source.read()] == ["gap"] * (not has_lagged) + ["message"]
