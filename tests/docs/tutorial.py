"""Extracts the file listings and shell commands from docs/start/tutorial.md."""

from __future__ import annotations

import re
from typing import NamedTuple

from tests.docs.guides import GUIDES, commands

TUTORIAL = GUIDES["tutorial"]


class Listing(NamedTuple):
    name: str
    text: str
    is_continued: bool

    def save(self, directory):
        with (directory / self.name).open("a" if self.is_continued else "w") as file:
            file.write(self.text)


def steps(text):
    """Yields the tutorial's commands and listings in order. The first line of a listing names its file."""
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```", text, re.M | re.S):
        if language == "console":
            yield from commands(block)
        else:
            head = re.match(r"(?:#|//|<!--) ([\w/]+\.\w+)(, continued)?", block)
            assert head, f"this listing names no file:\n{block}"
            yield Listing(head[1], block, bool(head[2]))
