"""What `riverbus top` shows, drawn from the facts that the nodes report. It fits into 80 columns.

`show` takes new facts, `press` a key, and `drawn` returns the screen. Nodes count drops since their start. Here they
are printed as they happen.
"""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Literal, NamedTuple

import msgspec
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from riverbus.cli import output
from riverbus.console.detectors import span
from riverbus.console.facts import Facts, Machine
from riverbus.console.headroom import gauges
from riverbus.core.sessions.clients import ClientReport, Lateness, urgency

SORTS = ("bytes", "messages", "name")
_UNITS = ((1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k"))
_DROPS_KEPT = 100
_ROWS_ONCE = 10  # the rows of each table, if the screen has no height
_GAUGES_MIN = 2  # the loop, and the fullest budget
_BANDS = 3  # below the nodes and the headroom; each band has two tables
_TITLES = {  # of the fields of an opened row, where their names don't say enough
    "messages": "messages/s",
    "bytes": "bytes/s",
    "published": "published messages/s",
    "published_bytes": "published bytes/s",
    "delivered_bytes": "received bytes/s",
    "idle_s": "idle for",
    "late_s": "behind",
    "left_s": "data loss in",
    "waits_s": "entries waiting for",
    "silent_s": "not read for",
    "oldest_s": "oldest pending",
    "more": "count",
}
_SLOW_LAG_MS, _SLOW_FLUSH_MS, _FULL = 50.0, 50.0, 0.85
_ESCAPE, _ENTER, _BACKSPACE = "\x1b", ("\n", "\r"), ("\x7f", "\b")
_KEY = re.compile(r"\x1b[\[O][0-9;]*.|.", re.DOTALL)  # an arrow is several characters
_STEPS = {"\x1b[A": -1, "\x1bOA": -1, "k": -1, "\x1b[B": 1, "\x1bOB": 1, "j": 1}


class _Drop(msgspec.Struct):
    at: str
    node: str
    reason: str
    more: int


class Row(NamedTuple):
    """A row of a table on the screen.

    `about` is shown when the row is opened. `key` distinguishes it from the other rows of its table.
    """

    cells: Sequence[str]
    about: msgspec.Struct
    key: object


class Screen:
    def __init__(self) -> None:
        self._facts: Facts | None = None
        self._problem = ""
        self._drops: deque[_Drop] = deque(maxlen=_DROPS_KEPT)  # the newest first
        self._sort = SORTS[0]
        self._filter = ""
        self._is_typing = False
        self._rows: dict[object, Row] = {}  # that are on the screen, by the title of their table and their key
        self._chosen: object = None
        self._opened: Row | None = None

    # --- what happens -------------------------------------------------------------------------------------------------

    def show(self, facts: Facts) -> None:
        self._problem = ""
        if self._facts is not None:
            self._note_drops(self._facts, facts)
        self._facts = facts

    def miss(self, problem: str) -> None:
        """Notes why no node answers. What was known stays on the screen."""
        self._problem = problem

    def _note_drops(self, before: Facts, now: Facts) -> None:
        for node, machine in now.machines.items():
            if (known := before.machines.get(node)) is None or known.up_s > machine.up_s:  # it has begun anew
                continue
            for reason, count in machine.dropped.items():
                if (more := count - known.dropped.get(reason, 0)) > 0:
                    self._drops.appendleft(_Drop(time.strftime("%H:%M:%S"), node, reason, more))

    def press(self, keys: str) -> bool:
        """Handles the keys that the user has pressed. Returns False if the user quits."""
        for key in _KEY.findall(keys):
            if key == _ESCAPE and self._opened is not None:
                self._opened = None
            elif key == _ESCAPE:
                self._filter, self._is_typing, self._chosen = "", False, None
            elif self._is_typing:
                self._type(key)
            elif key in _STEPS:
                self._move(_STEPS[key])
            elif key in _ENTER:
                self._opened = self._rows.get(self._chosen) if self._opened is None else None
            elif key == "q":
                return False
            elif key == "s":
                self._sort = SORTS[(SORTS.index(self._sort) + 1) % len(SORTS)]
            elif key == "/":
                self._is_typing = True
        return True

    def _move(self, step: int) -> None:
        if keys := list(self._rows):
            self._chosen = keys[(keys.index(self._chosen) + step) % len(keys) if self._chosen in keys else 0]

    def _type(self, key: str) -> None:
        if key in _ENTER:
            self._is_typing = False
        elif key in _BACKSPACE:
            self._filter = self._filter[:-1]
        elif key.isprintable():
            self._filter += key

    # --- what is drawn ------------------------------------------------------------------------------------------------

    def drawn(self, width: int, height: int | None) -> RenderableType:
        """Draws the whole screen. Without a `height`, it is not fitted to a terminal, and has no line about keys."""
        parts: list[RenderableType] = [self._head()]
        if (facts := self._facts) is not None:
            parts.append(_nodes(facts))
            lines = len(facts.silent) + sum(1 + len(_gateways(each)) for each in facts.machines.values())
            gauge_rows, rows = (None, _ROWS_ONCE) if height is None else _rows_within(height - lines)
            self._rows = {}
            bands: list[RenderableType] = ["", self._headroom(facts, gauge_rows), *self._bands(facts, rows)]
            if self._opened is not None:  # it keeps its last figures when it has left its table
                self._opened = self._rows.get(self._chosen, self._opened)
                bands = ["", _details(self._opened.about), ""]
            parts += bands
        if height is not None:
            parts.append(self._foot())
        return Group(*parts)

    def _head(self) -> Text:
        if self._problem:
            return Text(f"retrying: {self._problem}", "bold red", no_wrap=True, overflow="ellipsis")
        if self._facts is None:
            return Text("querying the nodes ...")
        machines, silent = self._facts.machines.values(), self._facts.silent
        whole = max(self._facts.busiest.values(), key=lambda each: each.messages, default=None)
        published = sum(machine.now.published for machine in machines)
        delivered = sum(machine.now.delivered for machine in machines)
        size = "" if whole is None else f" {short(whole.bytes)}B/s"
        text = Text(f"riverbus top {time.strftime('%H:%M:%S')}  ", no_wrap=True, overflow="ellipsis")
        count = "1 node" if len(machines) == 1 else f"{len(machines)} nodes"
        text.append(count + (f", {len(silent)} unreachable" if silent else ""), "bold red" if silent else "")
        text.append(f"  in {short(published)}/s{size}  out {short(delivered)}/s")
        return text

    def _foot(self) -> Text:
        if self._is_typing:
            return Text(f"/{self._filter}_   Enter: apply filter, Esc: show all", "reverse")
        filtered = f"   only: {self._filter} (Esc: all)" if self._filter else ""
        keys = f"s sort (by {self._sort})   / filter{filtered}   ↑↓ Enter open" if self._opened is None else "Esc back"
        return Text(f"q quit   {keys}", "dim", no_wrap=True, overflow="ellipsis")

    def _bands(self, facts: Facts, rows: int) -> list[RenderableType]:
        """Draws the six tables as three bands of two. The filter applies to the first cell of each row."""
        tables = (
            (("channels", "msg/s", "bytes/s"), self._channels(facts)),
            (("groups", "lag", "pending", "oldest"), _groups(facts)),
            (("publishers", "msg/s", "bytes/s"), self._publishers(facts)),
            (("subscribers", "bytes/s", "unread"), self._subscribers(facts)),
            (("slow subscribers", "behind", "data loss in"), _late(facts)),
            (
                ("drops", "node", "count"),
                [Row((f"{drop.at} {drop.reason}", drop.node, f"{drop.more}"), drop, id(drop)) for drop in self._drops],
            ),
        )
        drawn = []
        for titles, found in tables:
            drawn.append(table := _empty(titles, wide=titles[0]))
            matching = [row for row in found if self._filter in row.cells[0]]
            is_cut = len(matching) > rows > 3  # a smaller table has no row to spare
            for row in matching[: rows - is_cut]:
                self._rows[titles[0], row.key] = row
                cells = [Text(output.printable_name(cell)) for cell in row.cells]
                table.add_row(*cells, style="reverse" if (titles[0], row.key) == self._chosen else None)
            if is_cut:
                table.add_row("and more", style="dim")
        return [_beside(*drawn[at : at + 2]) for at in range(0, len(drawn), 2)]

    def _headroom(self, facts: Facts, rows: int | None) -> Table:
        """Draws the busiest loop and the fullest budgets."""
        table = _empty(("headroom", "where", "amount", "used"), wide="where")
        for gauge in [each for each in gauges(facts.machines.values()) if self._filter in each.title][:rows]:
            key = "headroom", gauge.name
            cells = gauge.title, gauge.where, gauge.amount, f"{gauge.share:.0%}"
            self._rows[key] = Row(cells, gauge, gauge.name)
            texts = [Text(output.printable_name(cell), "bold yellow" if gauge.is_nearly_full else "") for cell in cells]
            table.add_row(*texts, style="reverse" if key == self._chosen else None)
        return table

    def _channels(self, facts: Facts) -> list[Row]:
        """Returns the rows of the busiest channels. One node's list is enough: each sees the traffic of all."""
        found = max((node.channels for node in facts.busiest.values()), key=len, default=[])
        return self._sorted((each.channel, each.messages, each.bytes, each) for each in found)

    def _publishers(self, facts: Facts) -> list[Row]:
        found = [client for node in facts.busiest.values() for client in node.publishers]
        return self._sorted((_who(each), each.published, each.published_bytes, each) for each in found)

    def _subscribers(self, facts: Facts) -> list[Row]:
        found = [client for node in facts.busiest.values() for client in node.subscribers]
        found.sort(key=lambda each: _who(each) if self._sort == "name" else -each.delivered_bytes)
        return [
            Row((_who(each), short(each.delivered_bytes), short(each.unread_bytes)), each, each.address)
            for each in found
        ]

    def _sorted(self, rows: Iterable[tuple[str, float, float, msgspec.Struct]]) -> list[Row]:
        """Makes sorted rows from names with their messages and bytes a second."""
        keys: dict[str, Callable[[tuple[str, float, float, object]], Any]] = {
            "bytes": lambda row: -row[2],
            "messages": lambda row: -row[1],
            "name": lambda row: row[0],
        }
        ordered = sorted(rows, key=keys[self._sort])
        return [Row((name, short(messages), short(size)), about, name) for name, messages, size, about in ordered]


def _rows_within(lines: int) -> tuple[int, int]:
    """Returns how many rows the headroom gets, and how many each band."""
    # Each of them has a line of titles and an empty one; the head, the nodes' titles and the keys have one each.
    free = lines - 2 * (_BANDS + 1) - 3
    rows = max(1, (free - _GAUGES_MIN) // (_BANDS + 1))
    return max(_GAUGES_MIN, free - _BANDS * rows), rows


def _groups(facts: Facts) -> list[Row]:
    rows = []
    for each in facts.groups:
        name, lag = f"{each.stream} {each.group}", "?" if each.lag is None else short(each.lag)
        oldest = "" if each.oldest_s is None else span(each.oldest_s)
        rows.append(Row((name, lag, short(each.pending), oldest), each, (each.database, name)))
    return rows


def _late(facts: Facts) -> list[Row]:
    """The rows of late subscribers. The one that has least time left comes first."""
    found = sorted([each for some in facts.late.values() for each in some if each.late], key=urgency)
    return [
        Row((f"{who.name or who.address} {late.channel}".strip(), span(late.late_s), _loses(late)), who, who.address)
        for who in found
        if (late := who.late)
    ]


def _loses(late: Lateness) -> str:
    if late.left_s is None:
        return "never" if late.channel else "not yet"
    return span(late.left_s) if late.left_s else "now"


def _who(client: ClientReport) -> str:
    return f"{client.name} {client.address}" if client.name else client.address


def short(number: float) -> str:
    """Writes a number in at most four characters and a letter."""
    size, letter = next((unit for unit in _UNITS if number >= unit[0]), (1.0, ""))
    digits = 0 if number >= 100 * size else 3
    return f"{number / size:.{digits}f}{letter}" if not digits else f"{number / size:.3g}{letter}"


# --- tables -----------------------------------------------------------------------------------------------------------


def _nodes(facts: Facts) -> Table:
    titles = ("node", "state", "cpu", "lag", "flush", "in/s", "out/s", "clients", "shards led", "uptime")
    table = _empty(titles, wide="state")
    for name in sorted([*facts.machines, *facts.silent], key=_number):
        if (machine := facts.machines.get(name)) is None:
            table.add_row(name, Text("no response", "bold red"))
        else:
            table.add_row(name, *_node(machine))
            for cells in _gateways(machine):
                table.add_row(*cells)
    return table


def _number(name: str) -> tuple[float, str]:
    """Returns a key that sorts the names of nodes by number, so that 2 comes before 10."""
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
    yield from (
        short(now.published),
        short(now.delivered),
        str(machine.clients + machine.web_clients),
        str(machine.leads),
    )
    yield span(machine.up_s)


def _gateways(machine: Machine) -> list[list[Text | str]]:
    """A line for a node's workers, and one for its edges: their worst lag, and their part of its clients."""
    rows: list[list[Text | str]] = []
    for kind, is_worker in (("worker", True), ("edge", False)):
        if some := [each for each in machine.gateways if each.is_worker == is_worker]:
            worst = max(some, key=lambda each: each.lag_s)
            lag = Text(span(worst.lag_s), "bold yellow") if worst.is_lagging else ""
            clients = sum(each.clients + each.browsers for each in some)
            rows.append(["", f"{len(some)} {kind}{'s' * (len(some) > 1)}", "", lag, "", "", "", str(clients)])
    return rows


def _details(about: msgspec.Struct) -> Table:
    """All that is known of a row, with whole names."""
    table = Table.grid(padding=(0, 2))
    table.add_column(style="bold", no_wrap=True)
    table.add_column(overflow="fold")
    for name, value in msgspec.structs.asdict(about).items():
        title = _TITLES.get(name, name.replace("_", " "))
        if isinstance(value, msgspec.Struct):
            table.add_row(title, _details(value))
        elif value not in (None, "", []):
            words = span(value) if name.endswith("_s") else ", ".join(value) if isinstance(value, list) else str(value)
            table.add_row(title, Text(output.printable_name(words)))
    return table


def _empty(titles: Sequence[str], wide: str) -> Table:
    table = Table(box=None, pad_edge=False, expand=True, header_style="bold")
    for title in titles:
        justify: Literal["left", "right"] = "left" if title in (wide, "node", "headroom") else "right"
        table.add_column(title, justify=justify, no_wrap=True, overflow="ellipsis", ratio=1 if title == wide else None)
    return table


def _beside(left: Table, right: Table) -> Group:
    grid = Table.grid(expand=True, padding=(0, 2, 0, 0))
    grid.add_column(ratio=1)
    grid.add_column(ratio=1)
    grid.add_row(left, right)
    return Group("", grid)
