"""Reads the files and the commands out of docs/start/tutorial.md."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

TUTORIAL = Path(__file__).parents[2] / "docs/start/tutorial.md"


class Listing(NamedTuple):
    name: str
    text: str
    is_continued: bool

    def save(self, directory):
        with (directory / self.name).open("a" if self.is_continued else "w") as file:
            file.write(self.text)


class Command(NamedTuple):
    line: str
    output: str


def steps(text):
    """Every block of code, in order: a listing names its file in its first line."""
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```", text, re.M | re.S):
        if language == "console":
            yield from (Command(*found) for found in re.findall(r"^\$ (.+)\n((?:[^$].*\n)*)", block, re.M))
        else:
            head = re.match(r"(?:#|//|<!--) ([\w/]+\.\w+)(, continued)?", block)
            assert head, f"this listing names no file:\n{block}"
            yield Listing(head[1], block, bool(head[2]))
