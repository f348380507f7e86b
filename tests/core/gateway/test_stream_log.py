"""Streams in an app's debug log, and their readers, at a node with two workers and an edge."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.cli.app_log import Repeats, lines_of
from riverbus.commands import StreamWrite, stream_entry
from riverbus.console import stream_text, streams
from riverbus.console.reports import add_reports
from riverbus.core.delivery.reports import as_given
from riverbus.core.pusher import search
from riverbus.core.streams import search as reader_search
from riverbus.core.streams.reading import StreamRead
from riverbus.messages.http_streams import JSON, NOW, OLDEST
from riverbus.messages.tokens import Rights, issue
from tests.core.fakes import FakeOutput
from tests.core.gateway.test_debug_log import APP, OTHER, Watcher, page_at, serving
from tests.core.gateway.test_http_streams import Get, write

KEY = b"1:stream:a"
EVERYWHERE = pytest.mark.parametrize("where", ["1", "1/worker-1", "1/edge paris"])


class Reader(Get):
    """Reads KEY live, with a token."""

    def __init__(self, core, user, as_events):
        self.got, self.output = [], FakeOutput()
        token = issue(APP.secret, Rights(read=("a",)), user, None, core.registry.backend.wall_ms() // 1000, 600)
        grant = core.streams.authorize(APP, "a", False, None, token)
        core.streams.follow(StreamRead(APP, KEY, OLDEST if as_events else NOW, grant), self, as_events)

    def on_session(self, session):
        self.session = session


@pytest.fixture
def server():
    return serving()


def process_of(server, where):
    """Its core, and a Redis client there."""
    linked = {"1/worker-1": server.one, "1/edge paris": server.edge}.get(where)
    return (server.engine, server.connect()) if linked is None else (linked.gateway, linked.connect())


@EVERYWHERE
def test_a_stream_is_recorded_once_from_its_creation_to_its_expiry(server, where):
    core, client = process_of(server, where)
    watcher, of_other_app, of_ann = Watcher(server), Watcher(server, OTHER), Watcher(server, user="ann")
    write(core, StreamWrite(KEY, "create", (stream_entry(b'{"text":"Hel"}'), stream_entry(b"2")), JSON))
    created, posted = watcher.poll()
    assert (created.text, posted.text) == ("stream a was created", "2 messages to a over HTTP")
    assert (posted.process, posted.details["data"]) == (where, {"text": "Hel"})

    ann = Reader(core, "ann", as_events=True)
    _, reading = watcher.poll()
    assert reading.text == f"user ann reads a with server-sent events, from {posted.details['id']}"

    id_ = client.do("XADD 1:stream:a * text lo").decode()
    [added] = watcher.poll()
    assert (added.process, added.text) == (where, "1 message to a by XADD")
    assert (added.details["id"], added.details["data"]) == (id_, {"text": "lo"})
    assert lines_of(added)[1:] == ['    data: {"text":"lo"}']

    client.do("BUS.CLOSE 1:stream:a", "BUS.CLOSE 1:stream:a", "PEXPIRE 1:stream:a 100")
    server.advance(3)
    assert [each.what for each in watcher.poll() if each.kind == "stream"] == ["closed", "removed"]
    assert ann.output.is_closed
    ann.session.on_closed()
    hers = of_ann.poll()
    assert [(it.what, it.process, it.stream) for it in hers] == [(it, where, "a") for it in ("opened", "sse", "closed")]
    assert hers[-1].details["reason"] == "it has read the stream to its end"
    assert of_other_app.poll() == []


@pytest.mark.parametrize(
    "commands",
    [
        ["XADD 1:stream:a MAXLEN 5 7-1 data 1", "XADD 1:stream:a 7-1 data refused"],
        ["MULTI", "XADD 1:stream:a * data 1", "EXEC"],
    ],
)
def test_xadd_is_recorded_with_options_and_in_a_transaction(server, commands):
    watcher = Watcher(server)
    server.edge.connect().do("XADD a * data unprefixed", *commands)
    assert [(each.what, each.details["data"]) for each in watcher.poll()] == [("xadd", "1")]


def test_a_long_message_is_cut_after_its_secrets_are_hidden(server):
    watcher = Watcher(server)
    server.connect().do([b"XADD", KEY, b"*", b"data", b"\xff" * 1014 + APP.secret.encode() + bytes(50_000)])
    [record] = watcher.poll()
    assert (record.details["data"][1014:], record.details["is_cut"]) == ("*" * 10, True)


def test_a_flood_of_appends_hides_neither_the_end_nor_a_filtered_stream(server, monkeypatch):
    monkeypatch.setattr(limits, "DEBUG_RECORDS_PER_SECOND", 5)
    whole, narrow = Watcher(server), Watcher(server, stream="39")
    server.connect().do(*[f"XADD 1:stream:{number} * data 1" for number in range(40)], "BUS.CLOSE 1:stream:39")
    *appends, end = whole.whats()
    assert (len(appends) <= 10, len(appends) + whole.answer.left_out, end) == (True, 40, "closed")
    assert narrow.whats() == ["xadd", "closed"]


def test_a_watcher_gets_only_the_kinds_and_the_stream_that_it_names(server):
    of_kinds = Watcher(server, kind="connection,subscription,signin,member,refusal,event,webhook")
    narrow = Watcher(server, stream="a")
    page_at(server.edge)
    server.connect().do("XADD 1:stream:a * data 1")
    assert (of_kinds.whats(), narrow.whats()) == (["opened"], ["xadd"])


def test_live_readers_are_found_with_their_users(server):
    server.connect().do("XADD 1:stream:a 7-1 data 1")
    Reader(server.engine, "ann", as_events=False)
    Reader(server.edge.gateway, "bob", as_events=True)
    Reader(server.edge.gateway, "cy", as_events=False)
    server.settle()
    found = server.told(reader_search.REPORT, **as_given(reader_search.ReadersQuery([b"none", KEY], 2)))
    assert found["counts"] == [0, 3]
    assert [(it["user"], it["process"], it["mode"], it["after"]) for it in found["rows"]] == [
        ("ann", "", "long-poll", "7-1"),
        ("bob", "edge paris", "sse", "7-1"),
    ]
    [row] = server.told(search.REPORT, app="1", match="bob")["connections"]
    assert (row["user"], row["stream"]) == ("bob", "a")


def test_the_list_has_each_stream_of_the_app_once(server):
    add_reports(server.registry)
    client = server.connect()
    client.do(*[f"XADD 1:stream:{name} * data 1" for name in "abcd*"], "XADD 2:stream:x * a 1", "SET 1:stream:s 1")
    client.do("BUS.CLOSE 1:stream:b")
    first = server.told(streams.REPORT, prefix="1:stream:", limit="3")
    second = server.told(streams.REPORT, prefix="1:stream:", limit="3", cursor=first["next"])
    rows = sorted((each["name"], each["is_closed"]) for each in first["streams"] + second["streams"])
    assert (rows, second["next"]) == ([(name, name == "b") for name in "*abcd"], None)
    assert [each["name"] for each in server.told(streams.REPORT, prefix="1:stream:", match="*")["streams"]] == ["*"]


@EVERYWHERE
def test_an_answer_has_records_of_its_attempts_and_one_of_its_tokens(server, where):
    _, client = process_of(server, where)
    watcher = Watcher(server)

    def texts_of(*commands):
        for command in commands:
            client.do(command.replace("KEY", KEY.decode()))
        return [record.text for record in watcher.poll()]

    assert texts_of("BUS.TAKE KEY w1 l NAME job RETRY 5000") == ["stream a was claimed by job for attempt 1"]
    assert texts_of("BUS.APPEND KEY w1 1 1", "BUS.LEASE KEY l", "BUS.TAKE KEY w1 l") == []
    assert texts_of("BUS.APPEND KEY w1 1 1 a b", "BUS.APPEND KEY w1 1 2 c") == ["3 messages to a from its writer"]
    assert texts_of("BUS.END KEY w1 1 3 failed") == [
        "stream a has failed after 3 messages in attempt 1, and is waiting for another attempt"
    ]
    assert texts_of("BUS.TAKE KEY w2 l AGAIN restart") == [
        "stream a was claimed by w2 for attempt 2, which starts from the beginning"
    ]
    assert texts_of("BUS.LEASE KEY l RELEASE w2") == ["stream a was abandoned after 0 messages in attempt 2"]


def test_the_command_prints_the_first_token_and_then_only_lengths(server):
    watcher, client, repeats = Watcher(server), server.connect(), Repeats()
    printed = []
    for second in range(25):
        if second < 15:
            client.do("XADD 1:stream:a * data 1")
            Reader(server.engine, "ann", as_events=False)
        printed += [record.text for record in repeats.select(watcher.poll(), second)]
    assert printed[2:] == ["stream a has 11 messages", "stream a has 15 messages"]


@EVERYWHERE
def test_messages_to_readers_count_as_delivered(server, where):
    core, client = process_of(server, where)
    client.do("XADD 1:stream:a * data 1")
    Reader(core, "ann", as_events=True)
    Reader(core, "bob", as_events=False)
    server.settle()
    client.do("XADD 1:stream:a * data 2")
    server.advance(2)
    assert server.engine.status().all_sessions.delivered_messages == 3


def test_the_text_joins_the_tokens_of_common_models_up_to_its_limit(server, monkeypatch):
    add_reports(server.registry)
    client = server.connect()
    tokens = [b'"a"', b'{"text":"b"}', b'{"choices":[{"delta":{"content":"c"}}]}', b'{"tool":"x"}', b"\xff"]
    client.do(*[[b"XADD", KEY, b"*", b"data", token] for token in tokens], "XADD 1:stream:a * delta d")
    monkeypatch.setattr(stream_text, "KEY_PAGE_BYTES", 1)
    assert server.told(stream_text.REPORT, key="1:stream:a") == {"text": "abc\ufffdd", "is_text_cut": False}
    monkeypatch.setattr(stream_text, "TEXT_WHOLE_BYTES", 60)
    assert server.told(stream_text.REPORT, key="1:stream:a") == {"text": "ab", "is_text_cut": True}
