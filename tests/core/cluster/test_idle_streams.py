"""Which streams a leader abandons for an app's `stream_idle`, and what that costs."""

from unittest.mock import patch

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import StreamWrite
from riverbus.core.ports.queries import QueuedHooks
from riverbus.core.ports.writes import submit_one
from riverbus.core.state.scanning import Scanner
from riverbus.messages.http_streams import JSON
from riverbus.messages.pusher import App, Webhook
from tests.core.sweeping_node import SweepingNode

APP = App(id="1", key="key", secret="secret", prefix=b"1:", stream_idle_s=8)


class Node(SweepingNode):
    def __init__(self, *apps):
        super().__init__()
        self.engine.pusher.configure(apps)
        self.wait(1)

    def wait(self, seconds):
        for _ in range(4 * seconds):
            self.now += 0.25
            self.engine.idle_streams.on_tick(self.now)
            self.settle()
        return self

    def abandoned(self, names):
        return "".join(name for name in names if self.do(f"BUS.READ 1:stream:{name}")[b"end"] == b"abandoned")

    def append(self, names):
        self.do(*[f"XADD 1:stream:{name} * data 1" for name in names])


@pytest.mark.parametrize("streams", ["shared", "apart"])
def test_only_open_streams_without_a_writer_or_an_append_are_abandoned(streams):
    node = Node(APP)
    node.do(f"BUS.RULE SET * STREAMS {streams}", "XADD other * a 1", "XADD old * a 1", "RENAME old 1:stream:r")
    node.append("abcd")
    node.do("BUS.CLOSE 1:stream:c", "BUS.TAKE 1:stream:w w l", "XGROUP CREATE 1:stream:g g $ MKSTREAM")
    node.do("MULTI", "BUS.CLOSE 1:stream:d", "DEL 1:stream:d", "XADD 1:stream:d * a 1", "EXEC")
    submit_one(node.engine, 0, StreamWrite(b"1:stream:p", "create", content_type=JSON))
    assert node.wait(7).abandoned("abcdgprw") == ""
    node.append("b")
    assert node.wait(2).abandoned("abcdgprw") == "adgpr"
    assert node.wait(7).abandoned("bcw") == "b"
    assert node.do("XLEN other") == 1


def test_one_scan_finds_the_streams_on_disk_when_the_setting_is_turned_on():
    node = Node()
    node.append("ab")
    node.make_cold()
    node.engine.pusher.configure([replace(APP, webhooks=(Webhook(url="http://hooks.invalid", channels="a"),))])
    node.wait(2)
    with patch.object(Scanner, "next_page", side_effect=AssertionError("a second scan")):
        assert node.wait(20).abandoned("ab") == "ab"
    [(_, hook)], _ = node.engine.query(0, QueuedHooks(0))
    assert (hook.name, hook.channel) == ("stream_abandoned", b"1:a")


@pytest.mark.parametrize(("idle_s", "abandoned"), [(2, "a"), (60, ""), (UNSET, "")])
def test_a_changed_setting_holds_for_streams_that_are_timed_already(idle_s, abandoned):
    node = Node(APP)
    node.append("a")
    node.wait(3).engine.pusher.configure([replace(APP, stream_idle_s=idle_s)])
    assert [node.wait(seconds).abandoned("a") for seconds in (1, 10)] == [abandoned] * 2
    assert bool(node.engine.idle_streams.watches) == bool(idle_s)


def test_streams_beyond_the_memory_are_abandoned_later(monkeypatch):
    monkeypatch.setattr(limits, "IDLE_STREAMS_BYTES", 400)
    node = Node(APP)
    node.append("abcd")
    assert node.wait(9).abandoned("abcd") == "ab"
    assert node.wait(10).abandoned("abcd") == "abcd"


def test_an_app_that_fills_the_memory_does_not_delay_the_streams_of_another(monkeypatch):
    monkeypatch.setattr(limits, "IDLE_STREAMS_BYTES", 2000)
    node = Node(APP, replace(APP, id="2", key="other", prefix=b"2:", stream_idle_s=3600))
    node.do(*[f"XADD 2:stream:{number} * data 1" for number in range(20)])
    node.append("a")
    assert node.wait(9).abandoned("a") == "a"


def test_an_append_during_the_read_of_a_due_stream_from_disk_keeps_it_open():
    node = Node(APP)
    node.append("a")
    node.wait(7).make_cold()
    reads, held = node.engine.registry.reads, []
    with patch.object(reads, "_run", lambda *fetch: held.append(fetch)):
        node.wait(2)
    [fetch] = held
    node.append("a")
    reads._run(*fetch)
    assert node.wait(7).abandoned("a") == ""
    assert node.wait(2).abandoned("a") == "a"
