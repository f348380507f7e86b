"""Pages of a channel's history, a text in it, and when its messages came."""

from __future__ import annotations

import json
from typing import Any

import pytest

from riverbus import limits
from tests.console.fakes import console_node
from tests.core.fakes import FakeNode, ask, publish, xadd
from tests.core.topics import told


@pytest.fixture(params=[1, 2], ids="shards{}".format)
def node(request) -> FakeNode:
    return console_node(request.param)


def texts(found: Any) -> list[str]:
    return [message["text"] for message in found["messages"]]


def test_pages_follow_each_other_to_the_beginning(node: FakeNode) -> None:
    node.connect().do(publish(b"c", *[b"%d" % number for number in range(7)]))
    found = told(node, "history", channel="c", limit="3")
    seen = texts(found)
    while found["next"]:
        found = told(node, "history", channel="c", limit="3", before=found["next"])
        seen += texts(found)
    assert seen == ["6", "5", "4", "3", "2", "1", "0"]


def test_who_follows_gets_the_newest_and_can_tell_how_many_there_were(node: FakeNode) -> None:
    client = node.connect()
    client.do(publish(b"c", b"old"))
    before = told(node, "history", channel="c")
    client.do(publish(b"c", *[b"%d" % number for number in range(9)]))
    found = told(node, "history", channel="c", after=before["messages"][0]["id"], limit="2")
    assert (texts(found), found["added"] - before["added"]) == (["8", "7"], 9)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("$.user.id = 7", [3, 2, 0]),
        ("$.user.id", [3, 2, 1, 0]),
        ("$.tags[1]=b c", [0]),
        ('$.tags[0] == "a"', [0]),
        ("$.user.id.deeper", []),
        ("$.tags.a", []),
        ("$.", [4]),  # this is no path, so it is a text
    ],
)
def test_a_path_finds_values_in_json_and_in_fields(node: FakeNode, text: str, found: list[int]) -> None:
    client = node.connect()
    ask(client, "BUS.RULE SET c STREAMS shared")
    bodies = b'{"user": {"id": 7}, "tags": ["a", "b c"]}', b'{"user": {"id": 77}}', rb'{"user": "{\"id\": 7}"}'
    client.do(publish(b"c", *bodies))
    client.do(xadd(b"c", b"user", b'{"id": "7"}'))
    client.do(publish(b"c", b"5 $.", b"\xff", b"[" * 5000, b"7"))
    ids = [message["id"] for message in told(node, "history", channel="c")["messages"]][::-1]
    assert [ids.index(message["id"]) for message in told(node, "history", channel="c", text=text)["messages"]] == found


@pytest.mark.parametrize(
    ("text", "body"),
    [
        ("иван", '{"name":"Иван"}'),
        ("Москва".upper(), r'{"data":"{\"city\":\"\\u041c\\u043e\\u0441\\u043a\\u0432\\u0430\"}"}'),
        ("Payment failed", "PAYMENT FAILED"),
        ("STRASSE", "Straße"),
        ("Οδός", "Οδός".upper()),
        ("istanbul", "İSTANBUL"),
        ("ABC 1", "\uff41\uff42\uff43\u00a01"),
        ('"a": 1, "b"', '{"a":1,"b":2}'),
        ("иван", r'{"name":"\u0418\u0432\u0430\u043D"}'),
        ("García", r'{"name":"Garc\u00eda"}'),
        (r"Garc\u00eda", r'{"name":"Garc\u00eda"}'),
        ("García", '{"name":"Garci\u0301a"}'),
        ('"name": "García', r'{"data":"{\"name\":\"Garc\\u00eda\"}"}'),
        ("👍", r'"\ud83d\udc4d \ud83d \u12"'),
        ("shop/cart", r'{"url":"shop\/cart"}'),
        (r"App\Events", r'{"event":"App\\Events\\Paid"}'),
        (r"c:\users", r'{"path":"C:\\Users"}'),
        (" $.order = 1234 ", '{"order":1234}'),
        ("1234 ", '{"order":1234}'),
    ],
)
def test_a_search_finds_the_text_as_a_person_reads_it(node, text, body):
    node.connect().do(
        publish(b"c", body.encode(), b'{"name":"garcia","order":123}', b"\xff\\" * 9 + b"\\" * 9 + b"u0041")
    )
    assert texts(told(node, "history", channel="c", text=text)) == [body]


@pytest.mark.parametrize(
    ("value", "matching", "others"),
    [
        ("10.50", ["10.50", "10.5", "1.05e1", '"10.50"', '"10.5"'], ["10.51", "105", '"10.50 EUR"', "1e" + "9" * 30]),
        ("1", ["1", "1.0"], ["true", '"true"', '"01"']),
        ("true", ["true"], ["1"]),
        ("TRUE", ["true", '"True"'], ["false"]),
        ("null", ["null"], ["0", '""']),
        ("12345678901234567890", ["12345678901234567890"], ["12345678901234567891"]),
        ('"1.10"', ['"1.10"'], ['"1.1"', "1.10"]),
        ("Иван".upper(), ['"Иван"', r'"\u0438\u0432\u0430\u043d"'], ['"Иванов"']),
        ("[1, 2.0]", ["[1,2]"], ["[2,1]"]),
    ],
)
def test_a_condition_compares_values_and_not_their_spelling(value, matching, others):
    def bodies(values):
        plain = [f'{{"v":{each},"mean":NaN}}' for each in values]
        return plain + [json.dumps({"event": "paid", "data": each}) for each in plain]

    node = console_node(1)
    node.connect().do(publish(b"c", *map(str.encode, bodies(matching) + bodies(others))))
    assert texts(told(node, "history", channel="c", text=f"$.v = {value}"))[::-1] == bodies(matching)


@pytest.mark.parametrize("text", ["$.price = 10.5", "Price 10.50"])
def test_fields_are_searched_as_they_are_shown(node, text):
    node.connect().do(xadd(b"s", b"price", b"10.50"), xadd(b"s", b"price", b"10"))
    assert [each["fields"] for each in told(node, "history", channel="s", text=text)["messages"]] == [
        [["price", "10.50"]]
    ]


@pytest.mark.parametrize("text", ["$.id > 7", "$.id>=7", "$.user.id != 7", "$[0]<7"])
def test_an_unsupported_comparison_is_an_error(node, text):
    with pytest.raises(ValueError, match="must use = or no operator"):
        told(node, "history", channel="c", text=text)


def test_following_a_search_examines_only_new_messages(node):
    client = node.connect()
    client.do(publish(b"c", *[b"hay"] * 500))
    first = told(node, "history", channel="c", text="needle")
    client.do(publish(b"c", b"needle", b"hay"))
    found = told(node, "history", channel="c", text="needle", after=first["newest"])
    assert (texts(found), found["looked_at"]) == (["needle"], 2)


def test_a_text_is_found_however_far_back(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node.connect().do(publish(b"c", b"A Needle", *[b"hay"] * 2500, b"another needle"))
    assert texts(told(node, "history", channel="c", text="needle")) == ["another needle", "A Needle"]
    assert texts(told(node, "history", channel="c", text="Needle")) == ["another needle", "A Needle"]
    monkeypatch.setattr("riverbus.console.history.HISTORY_EXAMINED_MAX", 1000)
    found = told(node, "history", channel="c", text="needle")
    assert (texts(found), found["looked_at"]) == (["another needle"], 1000)
    while not (more := texts(found := told(node, "history", channel="c", text="needle", before=found["next"]))):
        assert found["next"]
    assert more == ["A Needle"]


def test_messages_are_shown_as_text_and_long_ones_are_cut(node: FakeNode) -> None:
    long = b"x" * (limits.TEXT_SHOWN_BYTES + 1)
    node.connect().do(publish(b"c", b"\xff<b>"), publish(b"c", long), xadd(b"s", b"name", b"value", b"large", long))
    [cut, odd] = told(node, "history", channel="c")["messages"]
    assert (odd["text"], odd["is_cut"], odd["kind"]) == ("\\xff<b>", False, "publish")
    assert (len(cut["text"]), cut["is_cut"], cut["bytes"]) == (limits.TEXT_SHOWN_BYTES, True, len(long))
    assert told(node, "history", channel="c", limit="1")["messages"][0]["text"] == long.decode()
    [entry] = told(node, "history", channel="s")["messages"]
    assert [name for name, _ in entry["fields"]] == ["name", "large"]


@pytest.mark.parametrize("count", [30, 12_000])
def test_when_messages_came(node: FakeNode, count: int) -> None:
    client = node.connect()
    for _ in range(2):
        client.do(*[publish(b"c", *[b"x" * 100] * 10)] * (count // 10))
        node.advance(9)
    times = told(node, "history", channel="c", slots="10")["times"]
    kept = min(2 * count, limits.HISTORY_COUNT_DEFAULT)
    assert times["last_ms"] - times["first_ms"] == (9000 if kept > count else 1)
    assert sum(times["counts"]) == pytest.approx(kept, rel=0.05)


def test_a_channel_without_messages_has_an_empty_history(node: FakeNode) -> None:
    found = told(node, "history", channel="nosuch", slots="10")
    assert (found["messages"], found["next"], found["times"]) == ([], None, None)


@pytest.mark.parametrize("wrong", ["x", "1-x", "-1", "1" * 30])
def test_what_is_no_id_is_refused(node: FakeNode, wrong: str) -> None:
    with pytest.raises(ValueError, match="an id must be like"):
        told(node, "history", channel="c", before=wrong)
