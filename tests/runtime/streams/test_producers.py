"""A producer's refusal must not look like a gap, on which the official client tries again."""

from riverbus import limits
from tests.runtime.streams.streaming import append, streaming


def by(id_: str, seq: int) -> dict[str, str]:
    return {"producer-id": id_, "producer-epoch": "0", "producer-seq": str(seq)}


async def test_a_producer_beyond_the_limit_gets_413(monkeypatch):
    monkeypatch.setattr(limits, "STREAM_RECORD_PRODUCERS", 1)
    monkeypatch.setattr(limits, "STREAM_PRODUCERS_MAX", 2)
    async with streaming() as front:
        for id_, seq, status in [("a", 0, 200), ("b", 0, 200), ("c", 0, 413), ("a", 0, 204), ("a", 1, 200)]:
            assert (await append(front, 1, **by(id_, seq))).status_code == status


async def test_only_a_gap_expects_an_earlier_number():
    async with streaming() as front:
        await append(front, 1, **by("a", 0))
        gap = await append(front, 1, **by("a", 5))
        other_type = await append(front, 1, **by("a", 5), **{"content-type": "text/plain"})
        await append(front, **{"stream-closed": "true"})
        closed = await append(front, 1, **by("a", 5))
    answers = [(each.status_code, each.headers["producer-expected-seq"]) for each in (gap, other_type, closed)]
    assert answers == [(409, "1"), (409, "5"), (409, "5")]
