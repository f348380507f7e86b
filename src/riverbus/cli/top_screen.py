"""What `riverbus top` shows, drawn from the facts that the nodes tell. It fits into 80 columns.

`show` takes new facts, `press` a key, and `drawn` returns the screen. Nodes count drops since their start. Here they
are told as they happen.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Literal, NamedTuple

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from riverbus.cli import output
from riverbus.console.facts import Facts, Machine
from riverbus.console.signs import span
from riverbus.core.sessions.clients import ClientTold

Row = tuple[str, ...]
SORTS = ("bytes", "messages", "name")
_UNITS = ((1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k"))
_DROPS_KEPT = 100
_ROWS_ONCE = 10  # the rows of each table, if the screen has no height
_BANDS = 3  # below the nodes; each band has two tables
_SLOW_LAG_MS, _SLOW_FLUSH_MS, _FULL = 50.0, 50.0, 0.85
_ESCAPE, _ENTER, _BACKSPACE = "\x1b", ("\n", "\r"), ("\x7f", "\b")


class _Drop(NamedTuple):
    at: str
    node: str
    reason: str
    more: int


class Screen:
    def __init__(self) -> None:
        self._facts: Facts | None = None
        self._problem = ""
        self._drops: deque[_Drop] = deque(maxlen=_DROPS_KEPT)  # the newest first
        self._sort = SORTS[0]
        self._filter = ""
        self._is_typing = False

    # --- what happens -------------------------------------------------------------------------------------------------

    def show(self, facts: Facts) -> None:
        self._problem = ""
        if self._facts is not None:
            self._note_drops(self._facts, facts)
        self._facts = facts

    def miss(self, problem: str) -> None:
        """No node answers. What was known stays on the screen."""
        self._problem = problem

    def _note_drops(self, before: Facts, now: Facts) -> None:
        for node, machine in now.machines.items():
            if (known := before.machines.get(node)) is None or known.up_s > machine.up_s:  # it has begun anew
                continue
            for reason, count in machine.dropped.items():
                if (more := count - known.dropped.get(reason, 0)) > 0:
                    self._drops.appendleft(_Drop(time.strftime("%H:%M:%S"), node, reason, more))

    def press(self, keys: str) -> bool:
        """False: it was the last key."""
        if keys.startswith(_ESCAPE):  # alone, or the beginning of an arrow's
            self._filter, self._is_typing = "", False
            return True
        for key in keys:
            if self._is_typing:
                self._type(key)
            elif key == "q":
                return False
            elif key == "s":
                self._sort = SORTS[(SORTS.index(self._sort) + 1) % len(SORTS)]
            elif key == "/":
                self._is_typing = True
        return True

    def _type(self, key: str) -> None:
        if key in _ENTER:
            self._is_typing = False
        elif key in _BACKSPACE:
            self._filter = self._filter[:-1]
        elif key.isprintable():
            self._filter += key

    # --- what is drawn ------------------------------------------------------------------------------------------------

    def drawn(self, width: int, height: int | None) -> RenderableType:
        """`height` None: as long as it needs to be, without the line about keys."""
        parts: list[RenderableType] = [self._head()]
        if (facts := self._facts) is not None:
            parts.append(_nodes(facts))
            lines = len(facts.machines) + len(facts.silent)
            # Each band has a line of titles and an empty one; the head, the nodes' titles and the keys have one each.
            rows = _ROWS_ONCE if height is None else max(1, (height - lines - 3) // _BANDS - 2)
            parts += self._bands(facts, rows)
        if height is not None:
            parts.append(self._foot())
        return Group(*parts)

    def _head(self) -> Text:
        if self._problem:
            return Text(f"trying again: {self._problem}", "bold red", no_wrap=True, overflow="ellipsis")
        if self._facts is None:
            return Text("asking the nodes ...")
        machines, silent = self._facts.machines.values(), self._facts.silent
        whole = max(self._facts.busiest.values(), key=lambda told: told.messages, default=None)
        published = sum(machine.now.published for machine in machines)
        delivered = sum(machine.now.delivered for machine in machines)
        size = "" if whole is None else f" {short(whole.bytes)}B/s"
        text = Text(f"riverbus top {time.strftime('%H:%M:%S')}  ", no_wrap=True, overflow="ellipsis")
        text.append(
            f"{len(machines)} nodes" + (f", {len(silent)} silent" if silent else ""), "bold red" if silent else ""
        )
        text.append(f"  in {short(published)}/s{size}  out {short(delivered)}/s")
        return text

    def _foot(self) -> Text:
        if self._is_typing:
            return Text(f"/{self._filter}_   Enter: keep it, Esc: show all", "reverse")
        filtered = f"   only: {self._filter} (Esc: all)" if self._filter else ""
        return Text(f"q quit   s sort (by {self._sort})   / filter{filtered}", "dim", no_wrap=True, overflow="ellipsis")

    def _bands(self, facts: Facts, rows: int) -> list[RenderableType]:
        """Two tables beside each other, three times. The first cell of a row is what is filtered by."""
        tables = (
            (("channels", "msg/s", "bytes/s"), self._channels(facts)),
            (("groups", "lag", "pending", "oldest"), _groups(facts)),
            (("publishers", "msg/s", "bytes/s"), self._publishers(facts)),
            (("subscribers", "bytes/s", "unread"), self._subscribers(facts)),
            (("slow subscribers", "behind", "loses in"), _late(facts)),
            (
                ("drops", "node", "count"),
                [(f"{drop.at} {drop.reason}", drop.node, f"{drop.more}") for drop in self._drops],
            ),
        )
        drawn = [_table(titles, [row for row in found if self._filter in row[0]][:rows]) for titles, found in tables]
        return [_beside(*drawn[at : at + 2]) for at in range(0, len(drawn), 2)]

    def _channels(self, facts: Facts) -> list[Row]:
        """Each node sees the traffic of all of them."""
        found = max((told.channels for told in facts.busiest.values()), key=len, default=[])
        return self._sorted((each.channel, each.messages, each.bytes) for each in found)

    def _publishers(self, facts: Facts) -> list[Row]:
        found = [client for told in facts.busiest.values() for client in told.publishers]
        return self._sorted((_who(each), each.published, each.published_bytes) for each in found)

    def _subscribers(self, facts: Facts) -> list[Row]:
        found = [client for told in facts.busiest.values() for client in told.subscribers]
        rows = [(_who(each), each.delivered_bytes, each.unread_bytes) for each in found]
        rows.sort(key=lambda row: row[0] if self._sort == "name" else -row[1])
        return [(name, short(rate), short(unread)) for name, rate, unread in rows]

    def _sorted(self, rows: Iterable[tuple[str, float, float]]) -> list[Row]:
        """Makes sorted rows from names with their messages and bytes a second."""
        keys: dict[str, Callable[[tuple[str, float, float]], Any]] = {
            "bytes": lambda row: -row[2],
            "messages": lambda row: -row[1],
            "name": lambda row: row[0],
        }
        return [(name, short(messages), short(size)) for name, messages, size in sorted(rows, key=keys[self._sort])]


def _groups(facts: Facts) -> list[Row]:
    return [
        (
            f"{each.stream} {each.group}",
            "?" if each.lag is None else short(each.lag),
            short(each.pending),
            "" if each.oldest_s is None else span(each.oldest_s),
        )
        for each in facts.groups
    ]


def _late(facts: Facts) -> list[Row]:
    """The rows of late subscribers. The one that has least time left comes first."""
    found = [
        (each.late.left_s, each.name or each.address, each.late)
        for some in facts.late.values()
        for each in some
        if each.late
    ]
    found.sort(key=lambda row: float("inf") if row[0] is None else row[0])
    return [(f"{who} {late.channel}", span(late.late_s), _loses(left)) for left, who, late in found]


def _loses(left_s: float | None) -> str:
    return "never" if left_s is None else span(left_s) if left_s else "now"


def _who(client: ClientTold) -> str:
    return f"{client.name} {client.address}" if client.name else client.address


def short(number: float) -> str:
    """Writes a number in at most four characters and a letter."""
    size, letter = next((unit for unit in _UNITS if number >= unit[0]), (1.0, ""))
    digits = 0 if number >= 100 * size else 3
    return f"{number / size:.{digits}f}{letter}" if not digits else f"{number / size:.3g}{letter}"


# --- tables -----------------------------------------------------------------------------------------------------------


def _nodes(facts: Facts) -> Table:
    titles = ("node", "state", "cpu", "lag", "flush", "in/s", "out/s", "clients", "leads", "up")
    table = _empty(titles, wide="state")
    for name in sorted([*facts.machines, *facts.silent], key=_number):
        if (machine := facts.machines.get(name)) is None:
            table.add_row(name, Text("no answer", "bold red"))
        else:
            table.add_row(name, *_node(machine))
    return table


def _number(name: str) -> tuple[float, str]:
    """Node 2 comes before node 10."""
    try:
        return float(name), name
    except ValueError:
        return float("inf"), name


def _node(machine: Machine) -> Iterator[Text | str]:
    now = machine.now
    yield Text("not ready", "bold red") if machine.unready else Text("ready", "green")
    yield Text(f"{now.processors:.0%}", "bold yellow" if now.loop >= _FULL else "")
    yield Text(f"{now.lag_ms:.0f} ms", "bold yellow" if now.lag_ms >= _SLOW_LAG_MS else "")
    yield Text(f"{now.flush_ms:.1f} ms", "bold yellow" if now.flush_ms >= _SLOW_FLUSH_MS else "")
    yield from (short(now.published), short(now.delivered), str(machine.clients + machine.pages), str(machine.leads))
    yield span(machine.up_s)


def _table(titles: Sequence[str], rows: Iterable[Row]) -> Table:
    table = _empty(titles, wide=titles[0])
    for row in rows:
        table.add_row(*[Text(output.printable_name(cell)) for cell in row])
    return table


def _empty(titles: Sequence[str], wide: str) -> Table:
    table = Table(box=None, pad_edge=False, expand=True, header_style="bold")
    for title in titles:
        justify: Literal["left", "right"] = "left" if title in (wide, "node") else "right"
        table.add_column(title, justify=justify, no_wrap=True, overflow="ellipsis", ratio=1 if title == wide else None)
    return table


def _beside(left: Table, right: Table) -> Group:
    grid = Table.grid(expand=True, padding=(0, 2, 0, 0))
    grid.add_column(ratio=1)
    grid.add_column(ratio=1)
    grid.add_row(left, right)
    return Group("", grid)
