"""A node that writes down its longest steps: `python -m tests.faults.watched_node FILE serve ...`.

A step is one callback of the event loop: while it runs, nobody else is served. It is measured in the processor time of
its thread, so that a busy machine does not lengthen it. Every POLL_S a line of JSON is added to FILE: the longest step
of each callback since the last line, with what it was doing when a timer looked in, and the sizes of the node's tables.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time
import traceback
from pathlib import Path
from types import FrameType
from typing import Any

import uvloop

from riverbus.cli.main import main
from riverbus.runtime.node import Node
from tests.faults.tables import table_sizes

POLL_S = 5.0
SAMPLE_S = 0.005  # of processor time
FRAMES = 6  # shown of a stack, the innermost first


class Watch:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._begun = 0.0  # the present step, by the thread's processor time
        self._stack = ""
        self._longest: dict[str, tuple[float, str]] = {}  # by callback: milliseconds, and its stack

    def install(self) -> None:
        run: Any = asyncio.Handle._run

        def timed(handle: Any) -> None:
            name = getattr(handle._callback, "__qualname__", "") if handle._callback else ""
            self._stack = ""
            self._begun = time.thread_time()
            run(handle)
            taken_ms = (time.thread_time() - self._begun) * 1000 if self._begun else 0.0
            self._begun = 0.0
            if taken_ms > self._longest.get(name, (0.0, ""))[0]:
                self._longest[name] = taken_ms, self._stack

        handle_class: Any = asyncio.Handle
        handle_class._run = timed
        signal.signal(signal.SIGPROF, self._on_sample)
        signal.setitimer(signal.ITIMER_PROF, SAMPLE_S, SAMPLE_S)
        node_class: Any = Node
        start = node_class.start

        async def started(node: Node) -> None:
            await start(node)
            asyncio.get_running_loop().call_later(POLL_S, self._look, node)

        node_class.start = started

    def _on_sample(self, number: int, frame: FrameType | None) -> None:
        if self._begun and not self._stack and time.thread_time() - self._begun > SAMPLE_S:
            found = reversed(traceback.extract_stack(frame, FRAMES))
            self._stack = " < ".join(f"{Path(each.filename).name}:{each.lineno} {each.name}" for each in found)

    def _look(self, node: Node) -> None:
        line = {"steps": self._longest, "tables": table_sizes(node), "tasks": len(asyncio.all_tasks())}
        with self._path.open("a") as file:
            file.write(json.dumps(line) + "\n")
        self._longest = {}
        asyncio.get_running_loop().call_later(POLL_S, self._look, node)
        self._begun = 0.0  # to look is no step of the node's


if __name__ == "__main__":
    Watch(Path(sys.argv.pop(1))).install()
    loops: Any = uvloop
    loops.run = asyncio.run  # steps of uvloop are C, and cannot be timed
    main()
