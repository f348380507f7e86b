"""Draws error messages for a review: `python -m tools.messages SEED [COUNT]`.

Give them to a reader who sees nothing else, and ask what they would do. The draw is from each text that the package
raises, throws, prints as a failure or sends as an error reply, and from the web port's refusals. It leaves out the
simulator, the crate, and texts that only pass on another error.
"""

from __future__ import annotations

import argparse
import ast
import random
import re
from collections.abc import Iterator
from pathlib import Path

from riverbus.messages.refusals import Cause

PACKAGE = Path(__file__).parents[1] / "src/riverbus"
_REPORTERS = ("output.fail", "ErrorReply")
_THROWN = re.compile(r"""new (\w+Error|Error|BadRequest)\((?:'\w+', )?(['"`])(.+)\2""")
_VALUE = re.compile(r"\{[^}]*\}")
_WORDS_MIN = 3


def messages() -> list[str]:
    """Returns all messages, each after the class or the code that it comes with."""
    found = {(cause.code, cause.text) for cause in Cause}
    for path in PACKAGE.rglob("*.js"):
        found.update((kind, text) for kind, _, text in _THROWN.findall(path.read_text()))
    for path in PACKAGE.rglob("*.py"):
        if not path.is_relative_to(PACKAGE / "sim"):
            found.update(_of_python(ast.parse(path.read_text())))
    return sorted(f"{kind}: {text}" for kind, text in found if _has_own_words(text))


def _of_python(tree: ast.Module) -> Iterator[tuple[str, str]]:
    raised = {node.exc for node in ast.walk(tree) if isinstance(node, ast.Raise)}
    for call in ast.walk(tree):
        if not isinstance(call, ast.Call):
            continue
        kind = ast.unparse(call.func)
        if call in raised or kind in _REPORTERS:
            yield from ((kind, _text_of(argument)) for argument in call.args)


def _text_of(node: ast.expr) -> str:
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts) | ast.List(elts=parts):
            return "".join(map(_text_of, parts))
        case ast.FormattedValue(value=value):
            return f"{{{ast.unparse(value)}}}"
    return ""


def _has_own_words(text: str) -> bool:
    return len(re.findall(r"\w+", _VALUE.sub("", text))) >= _WORDS_MIN


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("count", type=int, nargs="?", default=40)
    options = parser.parse_args()
    population = messages()
    drawn = random.Random(options.seed).sample(population, min(options.count, len(population)))
    for number, message in enumerate(drawn, 1):
        print(f"{number}. {message}")


if __name__ == "__main__":
    main()
