"""What a transaction or a script may read is bounded, wherever the entries come from."""

from __future__ import annotations

import pytest

from riverbus.commands import (
    Command,
    GetEx,
    Publish,
    Rename,
    SetString,
    XAdd,
    XGroupCreate,
    XInfoStream,
    XPending,
    XRange,
    XRead,
    XReadGroup,
)
from riverbus.commands.fields import encode_fields
from riverbus.core.handlers.parts import new_estimate
from riverbus.limits import SHORT_WORK_MAX
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId
from tests.core.fakes import FakeClient, xadd

FIELDS = [b"f", b"v"] * 3200
ALL = XRange(b"s", ID_MIN, ID_MAX, None, False)
BACK = ALL._replace(reverse=True)
READ = XRead((b"s",), (ID_MIN,), None, None)
NEW = XReadGroup(b"g", b"c", (b"s",), (None,), 100)


def work_of_all(client: FakeClient, *commands: Command) -> int:
    estimate = new_estimate(client.session)
    estimate.add(commands)
    return estimate.work


@pytest.mark.parametrize("read", [ALL, BACK, READ, XInfoStream(b"s", True, 0)], ids=["down", "up", "xread", "xinfo"])
def test_entries_that_are_read_count_and_so_do_their_fields(client: FakeClient, read: Command) -> None:
    client.do(Publish(b"s", Kind.XADD, [encode_fields([b"f", b"v"])] * 100, "id"))
    assert work_of_all(client, read) == 101
    assert work_of_all(client, read, read) == 202
    client.do(xadd(b"s", *FIELDS))
    assert work_of_all(client, read) == 102 + len(FIELDS) // 32


def test_with_count_only_so_many(client: FakeClient) -> None:
    client.do(Publish(b"s", Kind.XADD, [encode_fields([b"f", b"v"])] * 100, "id"))
    assert work_of_all(client, ALL._replace(limit=40)) == 41
    assert work_of_all(client, XRange(b"s", ID_MIN, MessageId(0, 1), None, False)) == 1


def test_the_weighing_ends_when_there_is_too_much(client: FakeClient) -> None:
    client.do(*[Publish(b"s", Kind.XADD, [encode_fields(FIELDS)] * 100, "id")] * 10)
    assert SHORT_WORK_MAX < work_of_all(client, ALL) < 3 * SHORT_WORK_MAX


def test_what_was_written_or_renamed_before_a_read_counts(client: FakeClient) -> None:
    client.do(Publish(b"s", Kind.XADD, [encode_fields([b"f", b"v"])] * 100, "id"))
    moved = XRange(b"u", ID_MIN, ID_MAX, None, False)
    assert work_of_all(client, moved) == 1
    assert work_of_all(client, Rename(b"s", b"u"), moved) == 102
    assert work_of_all(client, XAdd(b"u", encode_fields(FIELDS)), moved._replace(limit=1)) == 3 + len(FIELDS) // 32


def test_entries_that_are_pending_count(client: FakeClient) -> None:
    client.do(Publish(b"s", Kind.XADD, [encode_fields([b"f", b"v"])] * 100, "id"), XGroupCreate(b"s", b"g", ID_MIN))
    pending = XPending(b"s", b"g", limit=1000)
    assert work_of_all(client, pending) == 1
    assert work_of_all(client, NEW, pending) == work_of_all(client, NEW) + 101
    client.do(NEW)
    assert work_of_all(client, pending) == 101
    assert work_of_all(client, XInfoStream(b"s", True, 0)) == 1 + 100 + 1 + 200
    assert work_of_all(client, XInfoStream(b"s", False, 0), SetString(b"k", b"v")) == 4


def test_what_was_written_to_another_stream_does_not_count(client: FakeClient) -> None:
    assert work_of_all(client, XAdd(b"t", encode_fields(FIELDS)), ALL) == 2


@pytest.mark.parametrize("rename", [Rename(b"{k}small", b"k", nx=True), Rename(b"{k}missing", b"k")])
def test_a_rename_that_fails_does_not_hide_a_large_key(client: FakeClient, rename: Rename) -> None:
    client.do(SetString(b"k", bytes(80 * 1024)), SetString(b"{k}small", b"v"))
    assert work_of_all(client, rename, GetEx(b"k", persist=True)) == 2 + 10
