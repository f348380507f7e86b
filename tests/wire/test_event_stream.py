"""Whatever is published, an EventSource reads what was meant. The reader below follows the standard's algorithm."""

from __future__ import annotations

import re
from typing import NamedTuple

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus.messages import ID_MIN, SEQ_MAX, MessageId
from riverbus.messages.event_streams import Position
from riverbus.messages.pusher import BadRequest, Failure, Notice
from riverbus.messages.refusals import Cause
from riverbus.wire.event_stream import EventStreamEncoder, read_start
from riverbus.wire.pusher.encoder import read_event

ENCODER = EventStreamEncoder("1")
AT = MessageId(5, 7)


class Heard(NamedTuple):
    name: str
    data: str
    id: str  # the last one known then


def read(stream: bytes) -> tuple[list[Heard], str]:
    """The events, and the id that the browser says when it comes back."""
    heard, data, name, last = [], "", "", ""
    assert stream.endswith(b"\n\n")
    for line in re.split("\r\n|\r|\n", stream.decode())[:-1]:
        field, _, value = line.partition(":")
        value = value.removeprefix(" ")
        if not line:
            if data:
                heard.append(Heard(name or "message", data[:-1], last))
            data, name = "", ""
        elif field == "data":
            data += value + "\n"
        elif field == "event":
            name = value
        elif field == "id":
            last = value
        else:
            assert field == "", "a comment is all that may stand there, too"
    return heard, last


def lines(text: str) -> list[str]:
    return re.split("\r\n|\r|\n", text)


@given(
    st.lists(
        st.binary()
        | st.text().map(str.encode)
        | st.builds(
            lambda event, data: msgspec.json.encode({"event": event, "data": data}),
            st.text(),
            st.text() | st.integers(),
        ),
        min_size=1,
        max_size=4,
    )
)
def test_each_message_is_one_event_with_its_id(payloads: list[bytes]) -> None:
    heard, last = read(ENCODER.deliver("bus", b"1:news", None, AT, payloads))
    events = [read_event(payload) for payload in payloads]
    assert [each.id for each in heard] == [str(AT.plus(at)) for at in range(len(payloads))]
    assert [lines(each.data) for each in heard] == [lines(data) for _, data in events]
    assert [each.name for each in heard] == [" ".join(lines(event.event)) or "message" for event, _ in events]
    assert last == heard[-1].id


def test_what_is_not_kept_has_no_id_and_a_gap_has_the_one_behind_it() -> None:
    assert read(ENCODER.deliver("bus", b"c", None, ID_MIN, [b"hi"])) == ([Heard("message", "hi", "")], "")
    assert read(ENCODER.gap("bus", b"c", None, AT, AT.plus(9))) == (
        [Heard("gap", '{"after":"5-7","until":"5-16"}', "5-16")],
        "5-16",
    )


def test_what_is_told_to_one_listener_is_no_event() -> None:
    assert read(ENCODER.notice(Notice("pusher_internal:subscription_succeeded", {}, "c", str(AT)))) == ([], "5-7")
    assert read(ENCODER.notice(Notice("pusher:ping", {}))) == ([], "")
    assert read(ENCODER.fail(Failure(4200, Cause.CLIENT_DROPPED(problem="this node\nstops")))) == ([], "")


NUMBERS = st.integers(0, SEQ_MAX) | st.sampled_from([0, 255, 256, 2**48 - 1, 2**48, SEQ_MAX])


@given(st.dictionaries(st.sampled_from([b"a", b"b", b"c"]), st.builds(MessageId, NUMBERS, NUMBERS)))
def test_a_position_is_read_as_it_was_written_and_needs_no_escapes_in_a_url(pins: dict[bytes, MessageId]) -> None:
    position = Position({0: 1000, 63: 2000})
    for channel, after in pins.items():
        position.pin(channel, 0, after)
    text = bytes(position).decode()
    assert re.fullmatch(r"[\w~-]+", text)
    found = read_start(text)
    assert {channel: found.after(channel, 0) for channel in pins} == pins
    assert [found.after(b"d", shard).next() for shard in (0, 5, 63)] == [(1000, 0), (2000, 0), (2000, 0)]


def test_the_text_of_a_position_stays_because_browsers_keep_it_across_upgrades() -> None:
    position = Position({0: 1_700_000_000_000})
    position.pin(b"1:news", 0, MessageId(1_700_000_000_000, 0))
    assert bytes(position) == b"~AAGLz-VoAA~rDn1Z9YBi8_laAAB"
    position.advance_without_event(0, 1_700_000_000_001)
    assert bytes(position) == b"~AAGLz-VoAQ~U8YKmCkBi8_laAAB"
    position.pin(b"1:news", 0, MessageId(1_700_000_000_000, 7), is_issued=False)
    assert bytes(position) == b"~AAGLz-VoAQ~U8YKmCkBi8_laAAB~rDn1Z9YBi8_laAAACA"


@pytest.mark.parametrize("text", ["~", "~~", "~AAGLz-VoAA~", "~AAGLz-VoAA~AAAA", "~_wGLz-VoAA", "~é", "~" + "A" * 16])
def test_a_broken_position_is_refused(text: str) -> None:
    with pytest.raises(BadRequest, match="since or Last-Event-ID must be an event's id"):
        read_start(text)
