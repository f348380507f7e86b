"""The count of missed entries is exact, whenever entries are added, dropped, read and asked for."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from riverbus.bridge.streams import Tally

STEPS = st.lists(
    st.tuples(st.sampled_from(["add", "copy", "trim", "delete", "info", "ask", "answer"]), st.integers(1, 5)),
    max_size=60,
)


def id_of(number: int) -> bytes:
    return b"%d-0" % number


@given(st.integers(0, 3), st.integers(0, 3), STEPS)
def test_it_counts_all_that_clients_added_and_the_bridge_never_got(
    gone: int, history: int, steps: list[tuple[str, int]]
) -> None:
    added = gone + history
    kept = list(range(gone + 1, added + 1))
    wanted, written = set(kept), set[bytes]()
    tally, read_until = Tally(written, b"0-0"), 0
    under_way: list[int] | None = None
    missed = 0
    ending = [("answer", 0), ("info", 0), *[("ask", 1000), ("answer", 0)] * 2]
    for step, count in [("info", 0), *steps, *ending]:
        if step in ("add", "copy"):
            new = range(added + 1, added + count + 1)
            added += count
            kept += new
            if step == "add":
                wanted.update(new)
            else:
                written.update(map(id_of, new))
        elif step == "trim":
            del kept[:count]
        elif step == "delete":
            del kept[-count : -count + 1 or None]
        elif step == "info":
            missed += tally.on_info(added, len(kept), id_of(added))
        elif step == "ask" and under_way is None:
            tally.on_ask()
            under_way = [number for number in kept if number > read_until][:count]
        elif step == "answer" and under_way is not None:
            ids = list(map(id_of, under_way))
            wanted.difference_update(under_way)
            written.difference_update(ids)
            missed += tally.on_read(ids)
            read_until, under_way = max([read_until, *under_way]), None
        assert missed <= len(wanted.difference(kept, under_way or ())), "no false alarm"
    assert (missed, tally.is_settled, written) == (len(wanted), True, set())


def test_a_stream_that_is_deleted_and_made_again_is_counted_anew() -> None:
    tally = Tally(set(), b"0-0")
    assert tally.on_info(2, 2, b"2-0") == tally.on_read([b"1-0", b"2-0"]) == 0
    assert tally.on_info(0, 0, b"0-0") == 0
    assert tally.on_info(3, 1, b"9-0") == 0
    assert tally.on_read([b"9-0"]) == 2
