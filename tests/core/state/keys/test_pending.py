"""The pending entries of a group against a plain dict."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus._native import Excerpt, Pending, PendingEntry
from riverbus.messages import ID_MAX, ID_MIN, MessageId
from tests.core.state.channels.test_channel import append, empty_channel

some_ids = st.builds(MessageId, st.integers(0, 6), st.integers(0, 5))
id_lists = st.lists(some_ids, unique=True, max_size=12)
steps = st.one_of(
    st.tuples(st.just("append"), st.integers(1, 12), st.integers(0, 3), st.integers(0, 2)),
    st.tuples(st.just("put"), some_ids, st.integers(0, 9), st.integers(0, 2)),
    st.tuples(st.just("remove"), id_lists),
    st.tuples(st.just("remove_consumer"), st.integers(0, 2)),
    st.tuples(st.just("freeze")),
)


@settings(max_examples=200, deadline=None)
@given(script=st.lists(steps, max_size=25), first=some_ids, last=some_ids, until_ms=st.integers(0, 9))
def test_it_is_a_sorted_map_and_frozen_copies_stay(
    script: list[tuple[object, ...]], first: MessageId, last: MessageId, until_ms: int
) -> None:
    pending, model = Pending(block_entries=4), dict[MessageId, PendingEntry]()
    copies: list[tuple[Pending, list[PendingEntry]]] = []
    for step in script:
        match step:
            case ("append", int(count), int(time_ms), int(consumer)):
                start = max(model, default=MessageId(0, 0)).seq + 1
                ms = max(model, default=MessageId(0, 0)).ms
                new = [MessageId(ms, start + at) for at in range(count)]
                channel = empty_channel()
                append(channel, ms, [b""] * (start + count))
                excerpt = Excerpt(channel, MessageId(ms, start - 1), count, 1)
                assert pending.append(excerpt, time_ms, consumer)
                assert not pending.append(excerpt, time_ms, consumer)
                model |= {each: PendingEntry(each, time_ms, 1, consumer) for each in new}
            case ("put", MessageId() as id_, int(time_ms), int(consumer)):
                pending.put(PendingEntry(id_, time_ms, 7, consumer))
                model[id_] = PendingEntry(id_, time_ms, 7, consumer)
            case ("remove", list(ids)):
                taken = [consumer for consumer, count in pending.remove(ids) for _ in range(count)]
                gone = [model.pop(each) for each in ids if each in model]
                assert sorted(taken) == sorted(each.consumer for each in gone)
            case ("remove_consumer", int(consumer)):
                pending.remove_consumer(consumer)
                model = {id_: each for id_, each in model.items() if each.consumer != consumer}
            case _:
                copies.append((pending.frozen(), [model[id_] for id_ in sorted(model)]))
        assert pending.is_sound()
    in_order = [model[id_] for id_ in sorted(model)]
    assert list(pending.entries(ID_MIN, ID_MAX)) == in_order
    assert list(pending.entries(first, last)) == [each for each in in_order if first <= each.id <= last]
    assert list(pending.entries(first, last, 1)) == [
        each for each in in_order if first <= each.id <= last and each.consumer == 1
    ]
    assert pending.find(first) == model.get(first)
    idle = sorted((each.time_ms, each.id) for each in in_order if each.time_ms <= until_ms)
    for limit in (0, 1, 3, 1000):
        found = pending.delivered_until(until_ms, limit)
        assert [(each.time_ms, each.id) for each in found] == idle[:limit]
    assert list(pending.entries(ID_MIN, ID_MAX, None, until_ms)) == [e for e in in_order if e.time_ms <= until_ms]
    assert (pending.longest_held() or (None,))[0] == min([each.time_ms for each in in_order], default=None)
    copies.append((restored := Pending(4), in_order))
    for record in filter(None, map(pending.record, range(pending.length))):
        with pytest.raises(ValueError, match="a block of"):
            restored.restore(record[:-1])
        restored.restore(record)
        with pytest.raises(ValueError, match="not in order"):
            restored.restore(record)
    for copy, expected in copies:
        assert copy.is_sound()
        assert list(copy.entries(ID_MIN, ID_MAX)) == expected
