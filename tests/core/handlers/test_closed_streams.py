"""BUS.CLOSE as a Redis client sees it, and the writes and reads of HTTP through the sessions' port."""

import pytest

from riverbus.commands import written_of
from riverbus.core.model.levels import HTTP_STREAMS, UPGRADE_IS_UNDER_WAY
from riverbus.core.ports.writes import submit_one
from riverbus.core.state.replies import STREAM_CLOSED, WRONG_TYPE
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_admission import connect, each_form
from tests.core.line_scripts import LineInterpreter
from tests.core.state.streams.over_http import post, put


def test_bus_close_needs_a_stream(client):
    ask(client, "SET string v")
    assert [error_text(ask(client, f"BUS.CLOSE {key}")) for key in ("missing", "string")] == [
        "ERR no such key",
        WRONG_TYPE.text,
    ]


@pytest.mark.parametrize("line", ["XADD s * f v", "XADD s MAXLEN 5 * f v", "PUBLISH s m", "BUS.PUBLISH s m"])
def test_an_append_to_a_closed_stream_says_why_it_is_refused(client, line):
    ask(client, "XADD s * f v")
    assert (ask(client, "BUS.CLOSE s"), ask(client, "BUS.CLOSE s")) == (1, 0)
    assert (error_text(ask(client, line)), ask(client, "XLEN s")) == (STREAM_CLOSED.text, 1)


@each_form
def test_a_transaction_or_script_appends_the_last_entry_and_closes(run):
    client = connect()
    run(client, "XADD s 1 f v", "BUS.CLOSE s")
    assert (ask(client, "XLEN s"), ask(client, "BUS.CLOSE s")) == (1, 0)


@each_form
def test_closing_waits_for_its_level(run):
    node = FakeNode(level=HTTP_STREAMS - 1)
    node.registry.script_scheduler.interpreter = LineInterpreter()
    ask(client := node.connect(), "XADD s 1 f v")
    assert UPGRADE_IS_UNDER_WAY in error_text(ask(client, "BUS.CLOSE s"))
    assert UPGRADE_IS_UNDER_WAY in error_text(run(client, "XADD s 2 f v", "BUS.CLOSE s"))
    node.finish_upgrade()
    assert (ask(client, "XLEN s"), ask(client, "BUS.CLOSE s")) == (1, 1)


def test_a_blocked_reader_gets_what_http_appends(node, client):
    results = []
    submit_one(node.registry.backend, None, put(b"s"), results.append)
    node.settle()
    ask(client, "XREAD BLOCK 0 STREAMS s $")
    submit_one(node.registry.backend, None, post(b"s", b"1", closes=True), results.append)
    node.settle()
    assert client.do() == [[b"s", [[written_of(results[1]).tail.to_bytes(), [b"data", b"1"]]]]]
