"""The search for keys, and the pages of one key."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from riverbus import limits
from riverbus.commands.http_streams import StreamWrite, stream_entry
from riverbus.core.delivery.reports import name_of_text, text_of
from riverbus.wire.redis.table import command_of
from tests.console.fakes import console_node
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeClient, FakeNode, ask
from tests.core.topics import told
from tests.kit.work import Work

ODD = b"odd\xff\x00\n\\xff \\"


@pytest.fixture
def node() -> FakeNode:
    return console_node(2)


def do(client: FakeClient, *words: bytes | str | int) -> Any:
    return client.do(command_of([word if isinstance(word, bytes) else str(word).encode() for word in words]))


def set_many(client: FakeClient, names: list[bytes]) -> None:
    for at in range(0, len(names), 500):
        assert do(client, "MSET", *[word for name in names[at : at + 500] for word in (name, b"v")]) == b"OK"


def pages(node: FakeNode, report: str, **given: str) -> Iterator[Any]:
    for _ in range(1000):
        yield (page := node.told(report, **given) if isinstance(node, ColdNode) else told(node, report, **given))
        if page["next"] is None:
            return
        given["cursor"] = page["next"]
    raise AssertionError("the pages have no end")


def names(node: FakeNode, **given: str) -> list[bytes]:
    return sorted(name_of_text(key["name"]) for page in pages(node, "keys", **given) for key in page["keys"])


def text(value: str) -> dict[str, object]:
    return {"bytes": len(value.encode()), "shown": len(value.encode()), "text": value}


def stock(client: FakeClient) -> None:
    for line in ("SET string hello PX 5000", "HSET hash a 1 b 2", "SADD set x", "ZADD zset 1.5 m inf n -2 o"):
        ask(client, line)
    for line in ("RPUSH list c b a d", "XADD stream 1-1 f v g w", "XGROUP CREATE stream mail 0", "PUBLISH channel x"):
        ask(client, line)


def test_a_look_shows_the_idle_time_and_is_no_use_hit_or_miss(node: FakeNode) -> None:
    node.advance(1)
    stock(client := node.connect())
    node.advance(3)
    ask(client, "HGET hash a")
    node.advance(1)
    counters = node.registry.counters
    counted = counters.keyspace_hits, counters.keyspace_misses
    idle = dict.fromkeys(["list", "set", "stream", "string", "zset"], 4) | {"hash": 1}
    for _ in range(2):
        assert {key["name"]: key["idle_s"] for key in told(node, "keys")["keys"]} == idle
        assert {name: told(node, "key", key=name)["idle_s"] for name in idle} == idle
        assert told(node, "key", key="missing")["type"] == "none"
    assert (counters.keyspace_hits, counters.keyspace_misses) == counted
    assert {name: ask(client, f"OBJECT IDLETIME {name}") for name in idle} == idle


# --- the search -------------------------------------------------------------------------------------------------------


def test_each_key_has_its_type_length_size_and_time_to_live(node: FakeNode) -> None:
    stock(client := node.connect())
    node.advance(2)
    found = told(node, "keys")
    assert [(key["name"], key["type"], key["length"], key["ttl_ms"]) for key in found["keys"]] == [
        ("hash", "hash", 2, None),
        ("list", "list", 4, None),
        ("set", "set", 1, None),
        ("stream", "stream", 1, None),
        ("string", "string", 5, ask(client, "PTTL string")),
        ("zset", "zset", 3, None),
    ]
    assert [key["bytes"] for key in found["keys"]] == [
        ask(client, f"MEMORY USAGE {it['name']}") for it in found["keys"]
    ]
    assert (found["next"], found["databases"]) == (None, {"0": 6})
    node.advance(4)
    assert b"string" not in names(node)
    assert told(node, "key", key="string")["type"] == "none"


@pytest.mark.parametrize(
    ("given", "found"),
    [
        ({"match": "t"}, [b"list", b"set", b"stream", b"string", b"zset"]),
        ({"match": "s*"}, [b"set", b"stream", b"string"]),
        ({"match": "s*", "type": "set"}, [b"set"]),
        ({"match": "\\xff\\x00\n\\\\xff"}, [ODD]),
        ({"match": "?dd\\xff*"}, [ODD]),
        ({"match": "riverbus"}, []),
        ({"database": "3"}, [b"", b"other"]),
        ({"database": "4"}, []),
    ],
)
def test_a_search_takes_a_part_a_pattern_a_type_and_a_database(node: FakeNode, given: dict, found: list) -> None:
    stock(client := node.connect())
    set_many(client, [ODD])
    ask(client, "SELECT 3")
    set_many(client, [b"", b"other"])
    assert names(node, **given) == found


def test_pages_find_each_lasting_key_once_while_others_come_and_go(node: FakeNode) -> None:
    lasting = [b"key\xfe%d" % number for number in range(2500)]
    set_many(client := node.connect(), lasting)
    found = []
    for number, page in enumerate(pages(node, "keys", limit="150")):
        assert len(page["keys"]) == 150 or page["next"] is None
        found += [name_of_text(key["name"]) for key in page["keys"]]
        set_many(client, [b"new%d.%d" % (number, each) for each in range(20)])
        do(client, "DEL", *[name for name in found if name.startswith(b"new")], b"none")
    assert sorted(name for name in found if name.startswith(b"key")) == sorted(lasting)


@pytest.mark.parametrize("given", [{"match": "needle"}, {"type": "set"}, {"database": "1"}], ids=str)
def test_a_search_that_finds_little_ends_in_time_and_can_go_on(node: FakeNode, monkeypatch, given: dict) -> None:
    monkeypatch.setattr("riverbus.console.keys.KEY_SEARCH_US", 100)
    set_many(client := node.connect(), [b"hay%d" % number for number in range(8000)])
    do(client, "SELECT", given.get("database", 0))
    ask(client, "SADD needle x")
    found = list(pages(node, "keys", **given))
    assert len(found) >= 4000 // limits.SCAN_NAMES_PER_STEP
    assert [key["name"] for page in found for key in page["keys"]] == ["needle"]


def test_long_names_make_short_pages(node: FakeNode) -> None:
    long = [bytes([number]) * limits.CHANNEL_BYTES_MAX for number in range(20)]
    ask(client := node.connect(), "SELECT 9")
    set_many(client, long)
    assert len(told(node, "keys", database="9")["keys"]) == limits.KEY_PAGE_BYTES // limits.CHANNEL_BYTES_MAX
    assert names(node, database="9") == long


def test_keys_on_disk_are_found_and_read_without_blocking(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SCAN_RECORDS_MAX", 7)
    client = (node := ColdNode(2)).connect()
    streams = [b"%b%d" % (kind, number) for kind in (b"news", b"apart", b"memory") for number in range(15)]
    for name in streams:
        do(client, "XADD", name, "1-1", "f", name)
        do(client, "PUBLISH", b"news of " + name, "no key")
    set_many(client, [b"string"])
    node.cool()
    assert names(node, limit="4") == sorted([*streams, b"string"])
    node.cool()
    fetched, found = node.fetched, node.told("key", key="news3")
    assert node.fetched > fetched
    assert (found["is_on_disk"], found["entries"][0]["fields"]) == (
        True,
        [{"field": text("f"), "value": text("news3")}],
    )
    assert [machine.catalog.archive.volume.blocking_reads for machine in node.machines] == [0, 0]


@pytest.mark.parametrize(
    ("report", "given", "said"),
    [
        ("keys", {"database": "16"}, "below 16"),
        ("keys", {"type": "tree"}, "type must be one of"),
        ("keys", {"limit": "0"}, "limit must be a number"),
        ("keys", {"match": "?" * 2000}, "at most 1024"),
        *(
            ("keys", {"cursor": it}, "be the `next`")
            for it in ("7", "3-0-", "0-1024-", "0-0-f", "0-0-" + "ff" * 20_000)
        ),
        ("key", {}, "key must be given"),
        ("key", {"key": "__riverbus__:db03:other"}, "must not begin with the reserved"),
        ("key", {"key": "list", "cursor": "-1"}, "cursor must be a whole number, got '-1'"),
        ("key", {"key": "stream", "cursor": "x"}, "an id must be like"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_wrong_question_is_refused_with_its_reason(node: FakeNode, report: str, given: dict, said: str) -> None:
    stock(node.connect())
    with pytest.raises(ValueError, match=said):
        told(node, report, **given)


# --- one key ----------------------------------------------------------------------------------------------------------


def test_each_type_shows_its_contents(node: FakeNode) -> None:
    stock(node.connect())
    found = {name: told(node, "key", key=name) for name in ("string", "hash", "set", "zset", "list", "stream")}
    assert found["string"]["value"] == text("hello")
    assert found["hash"]["elements"] == [{"field": text(f), "value": text(v)} for f, v in ("a1", "b2")]
    assert found["set"]["elements"] == [{"value": text("x")}]
    scored = [(each["value"]["text"], each["score"]) for each in found["zset"]["elements"]]
    assert scored == [("o", "-2"), ("m", "1.5"), ("n", "inf")]
    assert found["list"]["elements"] == [{"value": text(each)} for each in "cbad"]
    fields = [{"field": text(f), "value": text(v)} for f, v in ("fv", "gw")]
    assert found["stream"]["entries"] == [{"id": "1-1", "fields": fields, "field_count": 2}]
    assert [found["stream"][it] for it in ("groups", "http", "has_history")] == [["mail"], None, True]
    assert {page["next"] for page in found.values()} == {None}
    for name in ("string", "hash", "list"):
        assert told(node, "key", key=name, cursor="9" * 30)["next"] is None
    assert told(node, "key", key="stream", cursor="0")["entries"] == []


def test_a_name_of_any_bytes_leads_from_the_search_to_its_key(node: FakeNode) -> None:
    ask(client := node.connect(), "SELECT 3")
    do(client, "XADD", ODD, "0-1", b"\0", ODD)
    [key] = told(node, "keys", database="3")["keys"]
    found = told(node, "key", key=key["name"], database="3")
    [field] = found["entries"][0]["fields"]
    assert (field["field"]["hex"], field["value"]["hex"], found["has_history"]) == ("00", ODD.hex(), False)
    assert told(node, "key", key=text_of(ODD))["type"] == "none"


@pytest.mark.parametrize("value", [b"", "€".encode() * 200_000, b"a\xff" * 5000, b"text\xe2\x82"], ids=len)
def test_the_pages_of_a_string_add_up_to_it(node: FakeNode, value: bytes) -> None:
    do(node.connect(), "SET", "k", value)
    found = [page["value"] for page in pages(node, "key", key="k")]
    assert b"".join(it["text"].encode() if "text" in it else bytes.fromhex(it["hex"]) for it in found) == value
    assert {("hex" in it, it["bytes"]) for it in found} == {
        (value.decode(errors="ignore").encode() != value, len(value))
    }


@pytest.mark.parametrize("command", ["RPUSH", "SADD", "HSET", "ZADD"])
def test_a_page_of_a_large_collection_costs_what_one_of_a_small_one_does(node: FakeNode, command: str) -> None:
    client, lines = node.connect(), []
    for name, length in (("a", 300), ("b", 6000)):
        for at in range(0, length, 300):
            do(client, command, name, *[n for n in range(at, at + 300) for _ in range(1 + (command[0] in "HZ"))])
        with Work() as work:
            assert len(told(node, "key", key=name, cursor=str(length - 150))["elements"]) == 100
        lines.append(work.lines)
    assert lines[1] < lines[0] * 1.1
    found = [int(each["value"]["text"]) for page in pages(node, "key", key="b") for each in page["elements"]]
    assert sorted(found) == list(range(6000))


def test_the_pages_of_a_stream_lead_from_the_newest_entry_to_the_oldest(node: FakeNode) -> None:
    client = node.connect()
    for number in range(1, 8):
        ask(client, f"XADD s {number}-0 f v")
    ask(client, "XDEL s 4-0")
    found = [[entry["id"] for entry in page["entries"]] for page in pages(node, "key", key="s", limit="3")]
    assert found == [["7-0", "6-0", "5-0"], ["3-0", "2-0", "1-0"]]


def test_large_values_are_cut_and_end_their_page(node: FakeNode) -> None:
    client, large = node.connect(), b"x" * limits.MIB
    do(client, "RPUSH", "list", "small", large, large)
    for number, fields in enumerate((["f", "v"], ["f", large, "g", "w"], ["f", "v"] * 150), 1):
        do(client, "XADD", "stream", number, *fields)
    found = told(node, "key", key="list")
    cut = {"bytes": limits.MIB, "shown": limits.TEXT_SHOWN_BYTES, "text": "x" * limits.TEXT_SHOWN_BYTES}
    assert (found["elements"], found["next"]) == ([{"value": text("small")}, {"value": cut}], "2")
    [alone] = told(node, "key", key="list", cursor="1", limit="1")["elements"]
    assert alone["value"]["shown"] == limits.KEY_PAGE_BYTES
    found = told(node, "key", key="stream")
    assert [(len(each["fields"]), each["field_count"]) for each in found["entries"]] == [(100, 150), (1, 2)]
    assert found["next"] == "1-0"
    assert len(msgspec.json.encode(found)) < 20 * limits.KIB


def test_looking_at_an_http_stream_writes_nothing_and_renews_nothing(node: FakeNode) -> None:
    client = node.connect()
    client.do(StreamWrite(b"s", "create", (stream_entry(b"hello"),), b"text/plain", ttl_s=60))
    ask(client, "BUS.CLOSE s")
    node.advance(50)
    before = [(machine.applied_index, machine.running_hash) for machine in node.machines]
    assert names(node) == [b"s"]
    found = told(node, "key", key="s")
    node.settle()
    assert [(machine.applied_index, machine.running_hash) for machine in node.machines] == before
    assert found["http"] == {"content_type": "text/plain", "is_closed": True}
    assert found["last_id"] == found["entries"][0]["id"]
    assert found["ttl_ms"] == ask(client, "PTTL s") < 30_000
