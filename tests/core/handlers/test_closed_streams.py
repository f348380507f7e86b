"""BUS.CLOSE as a Redis client sees it, and the writes and reads of HTTP through the sessions' port."""

from functools import partial

import pytest

from riverbus.commands import written_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.ports.queries import ReadStream
from riverbus.core.ports.writes import submit_one
from riverbus.core.state.replies import STREAM_CLOSED, WRONG_TYPE
from riverbus.messages.http_streams import OLDEST
from tests.core.cold_node import ColdNode
from tests.core.fakes import ask, error_text
from tests.core.handlers.test_admission import connect, each_form
from tests.core.shapes import newest_level
from tests.core.state.streams.over_http import messages_of, post, put


@newest_level
def test_bus_close_needs_a_stream(client):
    ask(client, "SET string v")
    assert [error_text(ask(client, f"BUS.CLOSE {key}")) for key in ("missing", "string")] == [
        "ERR no such key",
        WRONG_TYPE.text,
    ]


@pytest.mark.parametrize("line", ["XADD s * f v", "XADD s MAXLEN 5 * f v", "PUBLISH s m", "BUS.PUBLISH s m"])
@newest_level
@pytest.mark.usefixtures("shared_streams")
def test_an_append_to_a_closed_stream_says_why_it_is_refused(client, line):
    ask(client, "XADD s * f v")
    assert (ask(client, "BUS.CLOSE s"), ask(client, "BUS.CLOSE s")) == (1, 0)
    assert (error_text(ask(client, line)), ask(client, "XLEN s")) == (STREAM_CLOSED.text, 1)


@each_form
def test_a_transaction_or_script_appends_the_last_entry_and_closes(run):
    client = connect()
    run(client, "XADD s 1 f v", "BUS.CLOSE s")
    assert (ask(client, "XLEN s"), ask(client, "BUS.CLOSE s")) == (1, 0)


@newest_level
def test_a_blocked_reader_gets_what_http_appends(node, client):
    results = []
    submit_one(node.registry.backend, None, put(b"s"), results.append)
    node.settle()
    ask(client, "XREAD BLOCK 0 STREAMS s $")
    submit_one(node.registry.backend, None, post(b"s", b"1", closes=True), results.append)
    node.settle()
    assert client.do() == [[b"s", [[written_of(results[1]).tail.to_bytes(), [b"data", b"1"]]]]]


def test_tools_and_pages_show_a_stream_that_has_left_memory():
    node, pages = ColdNode(1), []
    backend = node.registry.backend
    for command in (put(b"empty"), put(b"s", b"1"), post(b"s", b"2", by=(b"p", 0, 0), closes=True)):
        submit_one(backend, None, command)
    node.settle()
    for name, length in (("empty", 0), ("s", 2)):
        node.cool()
        assert ask(node.connect(), f"XINFO STREAM {name}")[:2] == [b"length", length]
        for report in ("history", "channel", "explain"):
            node.cool()
            assert isinstance(node.told(report, channel=name), dict)
    node.cool()
    reading = fetching(node.storage.volume, partial(backend.query, 0, ReadStream(b"s", OLDEST)))

    def read():
        pages.append((yield from reading))

    node.storage.reads.drive(read())
    node.settle()
    assert (messages_of(pages[0]), pages[0].facts.is_closed, node.storage.volume.blocking_reads) == (
        [b"1", b"2"],
        True,
        0,
    )


def test_bus_read_refuses_bad_options_and_works_in_a_transaction(client):
    for options in ("LAST -1", "LAST", "AFTER x", "AFTER 1 LAST 1"):
        assert error_text(ask(client, f"BUS.READ s {options}")).startswith("ERR")
    for line in ("SELECT 1", "XADD s 1 f v", "MULTI", "BUS.READ s"):
        ask(client, line)
    [reply] = ask(client, "EXEC")
    assert reply == ask(client, "BUS.READ s")
    assert b"entries" in reply
