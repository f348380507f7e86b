"""Each story in this folder, told again: the cluster does now what the text says that it did."""

from __future__ import annotations

import re
from contextlib import nullcontext
from pathlib import Path

import pytest

from riverbus.sim import scenario
from tests.kit.fitness import keeping_listeners

FILES = sorted(Path(__file__).parent.glob("*.txt"))
TIME = re.compile(r"\b\d+\.\d{3}(?=-\d)|(?<=\(after )\d+\.\d")  # of an id, or of a wait
ID = re.compile(r"\b(\d+\.\d{3})-(\d+)")
KEEPS_LISTENERS = "# In this story, a node that is cut off keeps its listeners, as it does during a short outage."
TOLERANCE_S = 0.11  # one tick, and one step of a rounded wait


def times_in(text: str) -> list[float]:
    return [float(time) for time in TIME.findall(text)]


def order_of_ids(text: str) -> list[int]:
    """Returns the rank of each id. Equal ids have the same."""
    ids = [(float(time), int(number)) for time, number in ID.findall(text)]
    rising = sorted(set(ids))
    return [rising.index(each) for each in ids]


def assert_same_story(told: str, written: str) -> None:
    """Compares all but the times exactly. Those may move a little, as long as the ids keep their order."""
    assert TIME.sub("TIME", told) == TIME.sub("TIME", written)
    assert times_in(told) == pytest.approx(times_in(written), abs=TOLERANCE_S)
    assert order_of_ids(told) == order_of_ids(written)


@pytest.mark.sampled
@pytest.mark.parametrize("file", FILES, ids=[file.stem for file in FILES])
def test_the_story_comes_out_as_it_is_written(file: Path, request: pytest.FixtureRequest) -> None:
    written = file.read_text()
    with keeping_listeners() if KEEPS_LISTENERS in written else nullcontext():
        told = scenario.run(written)
    if request.config.getoption("--rewrite", default=False):
        file.write_text(told)
    else:
        assert_same_story(told, written)


def test_times_may_move_a_little() -> None:
    assert_same_story("3.201-0 3.201-0 (after 0.9 s)", "3.200-0 3.200-0 (after 0.8 s)")


@pytest.mark.parametrize(
    ("told", "written"),
    [
        ("3.200-0 a", "3.200-0 b"),
        ("3.200-1", "3.200-0"),
        ("3.400-0", "3.200-0"),
        ("3.200-0 3.201-0", "3.200-0 3.200-0"),
        ("3.201-0 3.200-0", "3.200-0 3.201-0"),
        ("(after 1.0 s)", "(after 0.8 s)"),
    ],
)
def test_any_other_difference_counts(told: str, written: str) -> None:
    with pytest.raises(AssertionError):
        assert_same_story(told, written)


def test_there_are_enough_stories_to_read_the_cluster_by() -> None:
    assert len(FILES) >= 25
