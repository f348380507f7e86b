"""JSON messages, bodies and events, against Python's own JSON parser and a parser of event streams."""

import base64
import json
import re
from random import Random

import pytest

from riverbus import limits
from riverbus.commands.fields import encode_fields
from riverbus.commands.http_streams import stream_entry
from riverbus.messages import PUBLISH, XADD, MessageId
from riverbus.messages.http_streams import JSON, StreamFacts, StreamPage
from riverbus.wire.streams import json_mode
from riverbus.wire.streams.pages import PageEncoder, body_of

AT, OFFSET = MessageId(255, 1), "00000000000000ff_0000000000000001"
PIECES = [*'[]{}",:\\ \n\r\t-+.0e1xu', "é", "\0", "true", "null", '"a"', '"k":', "\\ud83d", "\\ude00", "\\uD800", "NaN"]
SCALARS = [
    "1.50",
    "1e999",
    "-0",
    "9" * 30,
    "null",
    '"]["',
    '"\\\\"',
    '"\\"["',
    '"é"',
    '"\\ud83d"',
    '"\\\\ud8"',
    '"\\u083d"',
]


def page_of(content_type, *bodies, kind=XADD, tail=AT, is_closed=False):
    facts = StreamFacts(1, content_type, MessageId(0, 0), tail, is_closed)
    return StreamPage("found", facts, [(kind, AT, list(bodies))] if bodies else [], AT)


def events_of(data):
    """As the HTML standard reads them: the type, the data, and the last id."""
    events, kind, lines, last_id = [], "", [], ""
    for line in re.split("\r\n|\r|\n", data.decode())[:-1]:
        name, _, value = line.partition(":")
        value = value.removeprefix(" ")
        kind, last_id = value if name == "event" else kind, value if name == "id" else last_id
        lines += [value] if name == "data" else []
        if not line:
            events += [(kind, "\n".join(lines), last_id)] if lines else []
            kind, lines = "", []
    return events


def value(random, depth=0):
    items = [value(random, depth + 1) for _ in range(random.randrange(3) if depth < 3 else 0)]
    fields = ",\n".join(f'"k":{item}' for item in items)
    return random.choice([random.choice(SCALARS), f"[{' ,'.join(items)}]", f"{{{fields}}}"])


def is_json(text):
    try:
        json.loads(text, parse_constant=int)
    except ValueError:
        return False
    return True


@pytest.mark.parametrize("seed", range(3))
def test_an_array_is_cut_into_the_very_bytes_of_its_elements(seed):
    random = Random(seed)
    for _ in range(500):
        messages = [value(random).encode() for _ in range(random.randrange(5))]
        assert list(map(bytes, json_mode.split(b"\n [ %b ]\r\n" % b" ,\t".join(messages)))) == messages
        assert body_of(page_of(JSON, *map(stream_entry, messages))) == b"[%b]" % b",".join(messages)


@pytest.mark.parametrize("seed", range(3))
def test_exactly_what_is_json_is_accepted_and_no_entry_forges_a_message(seed):
    random, valid = Random(seed), 0
    for _ in range(3000):
        at = random.randrange(len(text := value(random)) + 1)
        text = text[:at] + "".join(random.choices(PIECES, k=random.randrange(3))) + text[at + random.randrange(2) :]
        read = json.loads(body_of(page_of(JSON, stream_entry(text.encode()))))
        if is_json(text):
            valid += 1
            assert read == [json.loads(text)], text
            json_mode.split(text.encode())
        else:
            assert read == [{"data": text}], text
            with pytest.raises(json_mode.INVALID):
                json_mode.split(text.encode())
    assert 300 < valid < 2700


def test_a_message_may_nest_up_to_the_limit_and_brackets_in_strings_do_not_count():
    depth = limits.STREAM_JSON_DEPTH_MAX
    deepest = b"[" * depth + b'"\\\\","\\"[[[{{{"' + b"]" * depth
    assert list(map(bytes, json_mode.split(b"[%b,%b]" % (deepest, deepest)))) == [deepest] * 2
    assert body_of(page_of(JSON, stream_entry(deepest))) == b"[%b]" % deepest
    for text in (b"[[%b]]" % deepest, b'{"a":%b}' % deepest, b"[" * 100_000):
        with pytest.raises(ValueError, match=f"must nest at most {depth}"):
            json_mode.split(text)


def test_other_entries_are_objects_in_json_and_their_values_elsewhere():
    entries = [encode_fields([b"a", b"1", b"b", b"\xff"]), encode_fields([b"date", b"2"]), stream_entry(b'"\xff"')]
    assert json.loads(body_of(page_of(JSON, *entries))) == [{"a": "1", "b": "�"}, {"date": "2"}, {"data": '"�"'}]
    assert body_of(page_of(b"text/plain", *entries)) == b'1\xff2"\xff"'
    assert body_of(page_of(JSON, b"hi", kind=PUBLISH)) == b'[{"message":"hi"}]'
    with pytest.raises(ValueError, match="must be in UTF-8"):
        json_mode.split(b'["\xff"]')


@pytest.mark.parametrize("seed", range(3))
def test_text_and_bytes_arrive_whole_in_one_data_event(seed):
    random, encoder = Random(seed), PageEncoder("")
    control = ("control", f'{{"streamNextOffset":"{OFFSET}","streamCursor":"7","upToDate":true}}', OFFSET)
    for _ in range(500):
        parts = random.choices(
            [" ", "\n", "\r", "\r\n", "é", "a", ":", "event: control", "id: 1"], k=random.randint(1, 6)
        )
        entry, text = stream_entry("".join(parts).encode()), re.sub("\r\n?", "\n", "".join(parts))
        assert events_of(encoder.page(page_of(b"Text/HTML; a=b", entry), 7)) == [("data", text, OFFSET), control]
        encoded = base64.b64encode("".join(parts).encode()).decode()
        assert events_of(encoder.page(page_of(b"image/png", entry), 7)) == [("data", encoded, OFFSET), control]


def test_only_the_last_page_is_up_to_date_or_closed():
    [(_, first, _)] = events_of(PageEncoder("").page(page_of(JSON, tail=AT.plus(1), is_closed=True), 7))
    [(_, last, last_id)] = events_of(PageEncoder("").page(page_of(JSON, is_closed=True), 7))
    assert json.loads(first) == {"streamNextOffset": OFFSET, "streamCursor": "7"}
    assert json.loads(last) == {"streamNextOffset": OFFSET, "upToDate": True, "streamClosed": True}
    assert last_id == f"{OFFSET}.end"
