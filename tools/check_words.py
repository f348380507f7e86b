"""Refuses the words that only this project ever used, in the names, comments and messages of the source, and in docs.

Some have a plain meaning too, such as a page of a disk, and some are in public names. kept_words.txt lists those, by
the beginning of a path. A string without spaces is a key, a label or a route, and is not checked.
The tests are checked only for the words of `RETIRED_IN_TESTS`.

`python -m tools.check_words [PATH ...]` checks only the files whose paths begin so.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

RETIRED = {
    "attendance|attendees?": "presence, presence member",
    "census": "cluster query",
    "doors?": "guard, port",
    "farewells?": "drain",
    "holdings": "client memory",
    "knock(?:s|ed|ing)?": "join request",
    "life|lives": "incarnation, boot, timeline",
    "look(?:s|ed|ing)?": "poll, check, examine",
    "nouns?": "command, frame, type",
    "pages?": "web client",
    "places?": "offset, position, address, slot",
    "rosters?": "membership",
    "seated": "caught up",
    "tears?": "restore gap",
    "tell(?:s|ing)?|told": "report, reply, notify",
    "topics?": "report",
    "upkeep": "maintenance",
    "wish(?:es)?": "target role, flag",
}
RETIRED_IN_TESTS = {words: RETIRED[words] for words in ("nouns?", "rosters?", "tears?")}
CHECKED = ("src/**/*.py", "src/**/*.pyi", "native/src/**/*.rs", "docs/**/*.md", "*.md", "tests/**/*.py")
_PLAIN = re.compile(
    r"signs? of life|lives (?:in|on|as long)|look(?:s|ed|ing)? (?:\w+ ){0,2}?(?:up|ahead|like|for)|\.tell\(\)"
    r"|(?:in|out of|one|takes?|taken|took) (?:the |its |their )?place"
    r"|(?:tells?|told) (?:\w+ ){0,4}?apart|(?:this|web|html) page|page cache|/page/"
)
_KEY = re.compile(r'(?<!")"[^"\s]+"(?!")')
_INSIDE_NAME = re.compile(r"_|(?<=[a-z])(?=[A-Z])")


def check(root: Path, beginnings: Sequence[str] = ("",)) -> Iterator[str]:
    kept = _kept(root / "tools" / "kept_words.txt")
    for path in sorted(path for pattern in CHECKED for path in root.glob(pattern)):
        if (name := path.relative_to(root).as_posix()).startswith(tuple(beginnings)):
            yield from _retired_in(name, path.read_text(), [text for start, text in kept if name.startswith(start)])


def _kept(path: Path) -> list[tuple[str, str]]:
    """The beginnings of paths, each with a word or a phrase that may stand there."""
    lines = [line.partition("#")[0].strip() for line in path.read_text().splitlines()] if path.exists() else []
    return [(line.split()[0], _as_words(line.split(maxsplit=1)[1])) for line in lines if line]


def _as_words(text: str) -> str:
    return _INSIDE_NAME.sub(" ", text).lower()


def _retired_in(name: str, text: str, kept: list[str]) -> Iterator[str]:
    retired = RETIRED_IN_TESTS if name.startswith("tests/") else RETIRED
    any_word = re.compile(rf"\b(?:{'|'.join(f'({words})' for words in retired)})\b")
    allowed = re.compile("|".join([*(rf"\b{re.escape(phrase)}s?\b" for phrase in kept), _PLAIN.pattern]))
    for number, line in enumerate(text.splitlines(), start=1):
        words = _as_words(_KEY.sub("", line))
        if any_word.search(words) and (found := any_word.search(allowed.sub("", words))):
            instead = list(retired.values())[(found.lastindex or 1) - 1]
            yield f"{name}:{number}: '{found[0]}' is retired: write {instead}"


if __name__ == "__main__":
    problems = list(check(Path(__file__).resolve().parent.parent, sys.argv[1:] or [""]))
    print(*problems, sep="\n")
    sys.exit(1 if problems else 0)
