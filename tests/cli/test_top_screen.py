"""The screen of `riverbus top` fits where it has to, whatever the cluster has; and its keys do what they say."""

from __future__ import annotations

import io

import msgspec
import pytest
from rich.console import Console

from riverbus.cli.top_screen import Screen, short
from riverbus.core.sessions.clients import Busiest, BusyChannel, Lateness
from tests.console.healthy import CLIENT, GROUP, HEALTHY, LATE, change

CHANNELS = [BusyChannel(f"[red]channel {number} " + "x" * 200, number, 1000 - number) for number in range(50)]
CROWDED = change(
    HEALTHY,
    machines={node: change(machine, clients=123_456) for node, machine in HEALTHY.machines.items() if node != "3"},
    silent=["3"],
    busiest={"1": Busiest(10**7, 10**10, CHANNELS, [CLIENT] * 50, [CLIENT] * 50)},
    groups=[GROUP] * 50,
)


def text_of(screen: Screen, width: int, height: int | None) -> str:
    console = Console(width=width, height=height, file=io.StringIO(), force_terminal=False)
    with console.capture() as captured:
        console.print(screen.drawn(width, height))
    return captured.get()


@pytest.mark.parametrize(("width", "height"), [(80, 24), (80, 12), (200, 60)])
def test_it_fits_into_the_terminal_and_names_dead_nodes(width: int, height: int) -> None:
    screen = Screen()
    screen.show(CROWDED)
    text = text_of(screen, width, height)
    lines = text.splitlines()
    assert len(lines) <= max(height, 20)
    assert max(map(len, lines)) <= width
    assert "2 nodes, 1 unreachable" in lines[0]
    assert "no response" in text
    assert "[red]channel 0" in text, "a name is no markup"
    assert text.count("and more") == (4 if height == 60 else 0)


def test_drops_are_told_as_they_happen_and_not_again() -> None:
    screen = Screen()
    for count in (5, 5, 8):
        machine = change(HEALTHY.machines["2"], dropped={"window_passed": count})
        screen.show(change(HEALTHY, machines={"2": machine}))
    found = [line for line in text_of(screen, 100, None).splitlines() if "window_passed" in line]
    assert len(found) == 1
    assert found[0].split()[-2:] == ["2", "3"]
    screen.show(change(HEALTHY, machines={"2": change(HEALTHY.machines["2"], up_s=0, dropped={"window_passed": 1})}))
    assert text_of(screen, 100, None).count("window_passed") == 1


def test_keys_sort_filter_and_end() -> None:
    screen = Screen()
    screen.show(CROWDED)

    def first() -> str:
        lines = text_of(screen, 80, None).splitlines()
        return lines[lines.index(next(line for line in lines if line.startswith("channels"))) + 1][5:20]

    assert first() == "channel 0 xxxxx"
    assert screen.press("s")
    assert first() == "channel 49 xxxx"
    assert screen.press("/")
    assert screen.press("channel 7q\x7f")
    assert first() == "channel 7 xxxxx"
    assert screen.press("\n")
    assert screen.press("\x1b")
    assert first() == "channel 49 xxxx"
    assert not screen.press("q")


def test_a_row_is_chosen_by_the_arrows_and_opened_with_its_whole_name() -> None:
    screen = Screen()
    screen.show(CROWDED)

    def after(keys: str) -> str:
        assert screen.press(keys)
        return text_of(screen, 80, 24)

    assert "only: channel 1" in after("/channel 1\n")
    assert "only: channel 1" in after("\x1b[B\x1b[B"), "an arrow is not Esc"
    opened = after("\n")
    assert "channel 10" in opened
    assert opened.count("x") >= 200
    assert "only: channel 1" in after("\x1b")
    screen.show(HEALTHY)
    after("\x1b")
    assert "data loss in  20 s" in after("j\x1b[A\n")
    screen.show(change(HEALTHY, late={"2": [change(LATE, late=Lateness("a", 9.0, 12.0, 1))]}))
    assert "data loss in  12 s" in after(""), "its figures go on"


def test_without_an_answer_it_shows_what_it_knew() -> None:
    screen = Screen()
    assert "querying" in text_of(screen, 80, 24)
    screen.show(HEALTHY)
    screen.miss("no node answers at x: refused")
    text = text_of(screen, 80, 24)
    assert "retrying: no node answers at x: refused" in text
    assert "ready" in text


@pytest.mark.parametrize(
    ("number", "text"), [(0, "0"), (0.25, "0.25"), (999, "999"), (1234, "1.23k"), (999_999, "1000k"), (5e6, "5M")]
)
def test_numbers_are_short(number: float, text: str) -> None:
    assert short(number) == text


def test_facts_are_json() -> None:
    assert msgspec.json.decode(msgspec.json.encode(CROWDED))["silent"] == ["3"]
