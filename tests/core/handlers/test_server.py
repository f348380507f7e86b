"""MONITOR, CLIENT PAUSE and CONFIG RESETSTAT: what is of this node as a whole."""

from __future__ import annotations

import pytest

from riverbus._native import Run, Runs
from riverbus.commands import (
    ClientPause,
    ClientUnpause,
    ConfigGet,
    ConfigResetStat,
    ConfigSet,
    Exec,
    GetString,
    Info,
    Monitor,
    Multi,
    Ping,
    Reset,
    SetString,
    Traced,
)
from riverbus.core.sessions.command_logs import quoted
from riverbus.core.sessions.settings import BadSetting, NodeSettings, read_flags, show_flags
from riverbus.messages import Kind, MessageId, NotAccepted
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeClient, FakeNode, ask, error_text, publish


def test_a_monitor_is_shown_commands_until_it_resets(node: FakeNode, client: FakeClient) -> None:
    watcher = node.connect()
    assert watcher.do(Monitor()) == b"OK"
    assert client.do(Traced([b"PING", b'a"b\x00\n'], Ping(b"a")), Ping(None)) == [b"a", b"PONG"]
    assert watcher.read() == [rb'1100.000000 [0 127.0.0.1:client] "PING" "a\"b\x00\n"']
    assert watcher.do(Reset()) == b"RESET"
    assert not node.registry.monitors.are_on
    assert quoted(b"\\\r\t\xff") == r'"\\\r\t\xff"'


def test_a_monitor_that_does_not_read_is_disconnected(node: FakeNode, client: FakeClient) -> None:
    watcher = node.connect()
    watcher.do(Monitor())
    watcher.session.on_blocked()
    client.do(Traced([b"PING"], Ping(None)))
    assert watcher.output.is_aborted
    assert node.registry.counters.dropped["monitor_slow"] == 1


def test_a_pause_holds_everything_and_ends_by_itself(node: FakeNode, client: FakeClient) -> None:
    other = node.connect()
    other.do(publish(b"c", b"1"))
    assert client.do(ClientPause(1000, False)) == b"OK"
    other.send(publish(b"c", b"2"), Ping(None))
    node.settle()
    assert other.read() == []
    node.advance(1.5)
    node.settle()
    assert other.read() == [0, b"PONG"]


def test_a_pause_of_writes_lets_reads_go_on(node: FakeNode, client: FakeClient) -> None:
    client.do(ClientPause(100_000, True))
    other, third = node.connect(), node.connect()
    assert other.do(GetString(b"k"), Ping(None)) == [None, b"PONG"]
    assert other.do(Multi(), SetString(b"k", b"v"), Exec()) == b"OK"
    assert third.do(Multi(), Ping(None), Exec())[-1] == [b"PONG"]
    assert client.do(ClientUnpause()) == b"OK"
    node.settle()
    assert other.read() == [b"QUEUED", [b"OK"]]


def test_a_reset_of_counts_is_for_info_alone(node: FakeNode, client: FakeClient) -> None:
    client.do(Ping(None), Ping(None))
    client.do(ConfigResetStat())
    text = client.do(Ping(None), Info((b"stats", b"commandstats")))[1]
    assert b"cmdstat_ping:calls=1," in text
    assert b"total_connections_received:0" in text
    assert node.registry.counters.commands["ping"] == 3


def test_info_has_the_rate_of_commands_since_it_was_asked_last(node: FakeNode, client: FakeClient) -> None:
    client.do(Info((b"stats",)))
    client.do(*[Ping(None)] * 29)
    node.advance(3.0)
    assert b"instantaneous_ops_per_sec:10\r\n" in client.do(Info((b"stats",)))
    assert b"used_cpu_user:" in client.do(Info(()))


def test_histograms_count_a_publish_until_its_answer_and_a_turn_until_its_delivery(
    node: FakeNode, client: FakeClient
) -> None:
    counters = node.registry.counters
    ask(node.connect(), "SUBSCRIBE news")
    client.do(publish(b"news", b"1"))
    client.do(ConfigResetStat())
    client.do(publish(b"news", b"2"), publish(b"nobody", b"3"))
    assert sum(counters.acknowledgements.counts) == 3, "monitoring's totals never go back"
    assert (sum(counters.deliveries.counts), counters.deliveries.usec) == (2, 0)
    for number in range(2):
        node.registry.fanout.on_runs(
            Runs([(Run(b"news", Kind.PUBLISH, [b"4"]), MessageId(node.wall_ms() - 30, number))])
        )
    node.end_turn()
    assert (sum(counters.deliveries.counts), counters.deliveries.usec) == (3, 30_000)


def test_flags_of_events_are_shown_in_the_order_of_redis() -> None:
    shown = {text: show_flags(read_flags(text)) for text in ("", "KEA", "nmKE", "gKExn", "g$lshzxetdn", "AKEmn")}
    assert shown == {
        "": "", "KEA": "AKE", "nmKE": "nKEm", "gKExn": "gxnKE", "g$lshzxetdn": "A", "AKEmn": "AKEm",
    }  # fmt: skip
    with pytest.raises(BadSetting):
        read_flags("q")
    for text in ("x", "-1", "99999999"):
        with pytest.raises(BadSetting):
            NodeSettings().check("stream-node-max-entries", text)


def test_a_setting_holds_on_all_nodes_and_after_a_restart(node: FakeNode, client: FakeClient) -> None:
    node.finish_upgrade()
    assert ask(client, "CONFIG SET notify-keyspace-events Egx stream-node-max-entries 7") == b"OK"
    assert ask(client, "CONFIG REWRITE") == b"OK"
    for happen in (node.end_turn, node.restart):  # it replays the log, as another node would
        happen()
        each = node.connect()
        assert ask(each, "CONFIG GET notify-keyspace-events") == [b"notify-keyspace-events", b"gxE"]
        assert ask(each, "CONFIG GET stream-node-max-entries") == [b"stream-node-max-entries", b"7"]


def test_a_setting_of_a_newer_node_is_passed_over() -> None:
    settings = NodeSettings()
    settings.follow(
        {b"unheard-of": b"1", b"notify-keyspace-events": b"?", b"stream-node-max-entries": b"5", b"\xff": b""}
    )
    assert settings.shown == {**NodeSettings().shown, "stream-node-max-entries": "5"}


# --- SLOWLOG ----------------------------------------------------------------------------------------------------------


def test_the_slowlog_has_what_took_long_without_its_payloads(node: FakeNode, client: FakeClient) -> None:
    ask(client, "CLIENT SETNAME ann")
    for command in (command_of([b"PUBLISH", b"news", b"secret"]), command_of([b"SET", b"k" * 200, b"secret"])):
        client.send(command)
        node.advance(0.15)
        node.settle()
        client.read()
    assert ask(client, "SLOWLOG LEN") == 2
    newer, older = ask(client, "SLOWLOG GET")
    assert newer[3] == [b"SET", b"k" * 128 + b"... (72 more bytes)"]
    assert older == [0, node.wall_ms() // 1000, older[2], [b"PUBLISH", b"news"], b"127.0.0.1:client", b"ann"]
    assert 149_000 < older[2] < 151_000
    assert ask(client, "SLOWLOG GET 1") == [newer]
    assert ask(client, "SLOWLOG RESET") == b"OK"
    assert ask(client, "SLOWLOG GET -1") == []


def test_what_waits_by_its_nature_is_not_slow(node: FakeNode, client: FakeClient) -> None:
    client.send(command_of([b"XREAD", b"BLOCK", b"500", b"STREAMS", b"s", b"$"]))
    node.settle()
    node.advance(1)
    node.settle()
    assert client.read() == [None]
    assert ask(client, "SLOWLOG LEN") == 0


def test_the_slowlog_is_as_long_as_it_is_told_and_may_have_everything_or_nothing(
    node: FakeNode, client: FakeClient
) -> None:
    assert ask(client, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3") == b"OK"
    for number in range(5):
        ask(client, f"GET {number}")
    ask(client, "PING")
    assert [entry[3] for entry in ask(client, "SLOWLOG GET")] == [[b"PING"], [b"GET", b"4"], [b"GET", b"3"]]
    ask(client, "CONFIG SET slowlog-log-slower-than -1")
    ask(client, "SLOWLOG RESET")
    ask(client, "PING")
    assert ask(client, "SLOWLOG LEN") == 0
    assert "between 0 and 10000" in error_text(ask(client, "CONFIG SET slowlog-max-len 10001"))


def test_config_get_sees_a_change_that_this_node_has_not_applied_yet(node: FakeNode, client: FakeClient) -> None:
    node.finish_upgrade()
    node.connect().send(ConfigSet(((b"slowlog-max-len", b"7"),)))
    client.send(ConfigGet((b"slowlog-max-len",)))
    node.commit()
    node.release_reads()
    node.settle()
    assert client.read() == [[b"slowlog-max-len", b"7"]]
    assert client.do(ConfigSet(((b"slowlog-max-len", b"8"),)), ConfigGet((b"slowlog-max-len",)))[1][1] == b"8"
    assert client.do(Multi(), ConfigGet((b"slowlog-max-len",)), Exec())[2] == [[b"slowlog-max-len", b"8"]]


def test_config_get_is_answered_without_a_majority(node: FakeNode, client: FakeClient) -> None:
    node.refusal = NotAccepted("no leader in reach")
    assert client.do(ConfigGet((b"slowlog-max-len",))) == [b"slowlog-max-len", b"128"]


def test_tools_learn_that_all_is_saved_and_that_there_are_no_functions(node: FakeNode, client: FakeClient) -> None:
    assert ask(client, "LASTSAVE") == node.wall_ms() // 1000
    assert ask(client, "FUNCTION LIST WITHCODE") == []
