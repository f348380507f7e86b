"""Checks the replies to pipelines that mix reads and writes (pipeline_workload.py).

Each write appends a unique marker to a shared string. The string therefore shows the order of all writes, and each
reply shows how many writes preceded its command.

- Q1: A command sees every write that any reply had revealed before the command was sent, and every write that earlier
  commands in its pipeline saw. It sees no later write from its own client. Together, these conditions mean that reads
  are linearizable and that a connection's commands run in order.
- Q2: A write takes effect at most once, at the position that its reply reports, and not at all if it was rejected. The
  two writes of a transaction are adjacent.
- Q3: A read never receives an error that only a write can cause.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

# A mark is a client's letter, a number that rises with each command of that client, and one of these endings.
SINGLE, OPENING, CLOSING = b".", b"<", b">"
MARK_BYTES = 8
_ERRORS_OF_WRITES = ("UNKNOWN", "OOM", "MISCONF")


def mark_of(client: bytes, number: int, ending: bytes = SINGLE) -> bytes:
    return b"%b%06d%b" % (client, number, ending)


class MarkedString:
    """What replies have shown of one string. `say` gets the rule and the text of each violation.

    Positions and lengths count marks. A `floor` is the length that a command must at least find.
    """

    def __init__(self, say: Callable[[str, str], None]) -> None:
        self.length = 0
        self._say = say
        self._marks: dict[int, bytes] = {}
        self._positions: dict[bytes, int] = {}
        self._refused: set[bytes] = set()

    def on_appended(self, mark: bytes, length: int, floor: int) -> None:
        """Checks a write after which the string had this length."""
        if length <= floor:
            self._say("Q1", f"{mark!r} is write {length}, though {floor} came before it")
        self._on_found(mark, length - 1)

    def on_refused(self, marks: Sequence[bytes]) -> None:
        self._refused.update(marks)
        for mark in marks:
            self._check_accepted(mark)

    def on_read(self, reader: bytes, value: bytes, floor: int) -> None:
        """Checks the value that a read has found. `reader` is the mark that a write in its place would have had."""
        marks = [value[at : at + MARK_BYTES] for at in range(0, len(value), MARK_BYTES)]
        if len(marks) < floor:
            self._say("Q1", f"the read {reader!r} found {len(marks)} writes, though {floor} came before it")
        for position, mark in enumerate(marks):
            is_sent_later = mark[0] == reader[0] and mark > reader
            if is_sent_later:
                self._say("Q1", f"the read {reader!r} found the later write {mark!r}")
            if self._marks.get(position) != mark:
                self._on_found(mark, position)
        is_inside_transaction = value.endswith(OPENING) and marks[-1] != reader
        if is_inside_transaction:
            self._say("Q2", f"the read {reader!r} found half of the transaction {marks[-1]!r}")

    def on_read_failed(self, reader: bytes, error: Exception) -> None:
        if any(code in str(error) for code in _ERRORS_OF_WRITES):
            self._say("Q3", f"the read {reader!r} got {error}")

    def _on_found(self, mark: bytes, position: int) -> None:
        """Records where a mark is, and where the other mark of its transaction must be."""
        self._record(mark, position)
        if mark.endswith(OPENING):
            self._record(mark[:-1] + CLOSING, position + 1)
        elif mark.endswith(CLOSING):
            self._record(mark[:-1] + OPENING, position - 1)

    def _record(self, mark: bytes, position: int) -> None:
        self.length = max(self.length, position + 1)
        known_mark = self._marks.setdefault(position, mark)
        known_position = self._positions.setdefault(mark, position)
        if known_mark != mark:
            self._say("Q2", f"both {known_mark!r} and {mark!r} are at position {position}")
        if known_position != position:
            self._say("Q2", f"{mark!r} is at the positions {known_position} and {position}")
        self._check_accepted(mark)

    def _check_accepted(self, mark: bytes) -> None:
        if mark in self._refused and mark in self._positions:
            self._say("Q2", f"{mark!r} was refused, and took effect")
