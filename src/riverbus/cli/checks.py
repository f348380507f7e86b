"""`riverbus conformance` and `riverbus fuzz` check whether an implementation behaves as it should.

`conformance URL` asks any server what clients of Redis' pub/sub and streams, or of Pusher, rely on. The exit code is 0
if all holds that the server has, 1 if something differs, and 2 if it can't be asked.

`fuzz module:Interface --reference module:Class --test module:Class` writes a pytest file that compares two
implementations. With --run it compares them at once. The exit code is 0 if they agree or the file was written, 1 if
they differ, and 2 if they could not be compared. If they differ, the command prints a test that shows it. Modules are
found from the current directory. The extra `riverbus[fuzz]` is needed, a bus is not.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections import Counter
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from rich.table import Table
from rich.text import Text

from riverbus.certificates import client_context
from riverbus.cli import output
from riverbus.cli.options import Json, Login, with_login
from riverbus.client.address import parse_url
from riverbus.quoting import echoed

if TYPE_CHECKING:
    from riverbus.conformance.verdicts import Result

_COLOURS = {"holds": "green", "differs": "bold red", "not supported": "yellow", "not checked": "dim"}
_WIDTH = 17
EXAMPLES = 200
CALLS_MAX = 40


@with_login
def conformance(
    login: Login,
    url: Annotated[
        str,
        typer.Argument(
            help="Server to check: redis://HOST:PORT[,HOST:PORT...], or for Pusher http://KEY:SECRET@HOST:PORT/apps/ID."
        ),
    ],
    only: Annotated[
        list[str] | None,
        typer.Option(
            metavar="TEXT", help="Run only the checks whose group or name contains this text. Can be repeated."
        ),
    ] = None,
    configure: Annotated[
        bool,
        typer.Option(
            "--configure",
            help="Enable keyspace notifications for the checks that need them, and restore the setting afterward.",
        ),
    ] = False,
    strict: Annotated[bool, typer.Option("--strict", help="Count unsupported features as failures.")] = False,
    json: Json = False,
) -> None:
    """Check that a Redis or Pusher server behaves as clients expect.

    You can run the checks against a live server, because they use only their own key and channel names.
    """
    from riverbus.conformance.verdicts import Unreachable, Verdict

    target = login.at(url, "the URL", is_ours=False)
    counts: Counter[Verdict] = Counter()
    group = ""
    try:
        for result in _results(target.url, login, [each.lower() for each in only or []], configure):
            counts[result.verdict] += 1
            if json:
                output.print_json(result._asdict())
                continue
            if output.is_terminal() and result.group != group:
                group = result.group
                output.console().print(Text(f"\n{group}", "bold"))
            _print(result)
    except ValueError as error:
        output.fail(str(error), code=output.USAGE)
    except Unreachable as error:
        output.fail(target.explained(str(error)), code=output.USAGE)
    if not counts:
        output.fail(f"--only must match the group or the name of a check, got {echoed(only)}", code=output.USAGE)
    output.errors.print("\n" * (not json) + ", ".join(f"{counts[each]} {each}" for each in Verdict if counts[each]))
    if counts[Verdict.DIFFERS] or (strict and counts[Verdict.NOT_SUPPORTED]):
        raise typer.Exit(output.FAILED)


def _results(url: str, login: Login, words: list[str], may_configure: bool) -> Iterator[Result]:
    """Raises ValueError for a URL that can't be read, and Unreachable."""

    def is_wanted(group: str, name: str) -> bool:
        return not words or any(word in f"{group} {name}".lower() for word in words)

    if url.startswith(("redis://", "rediss://")):
        from riverbus.conformance.redis.suite import check_redis

        return check_redis(parse_url(url), may_configure, is_wanted)
    from riverbus.conformance.pusher.promises import check_pusher
    from riverbus.conformance.pusher.site import site_of

    if login.user or login.password or login.password_file:
        raise ValueError("a Pusher server has no users: write the app's KEY:SECRET@ before the host")
    return check_pusher(site_of(url, login.tls_files.context() or client_context()), is_wanted)


def _print(result: Result) -> None:
    if not output.is_terminal():
        output.write_fields(result.verdict, result.group, result.name, result.seen)
        return
    line = Table.grid()
    line.add_column(width=_WIDTH)
    line.add_row(Text(f"  {result.verdict}", _COLOURS[result.verdict]), Text(result.asks))
    if result.verdict != "holds":
        line.add_row("", Text(result.seen, "dim"))
    output.console().print(line)


def fuzz(
    interface: Annotated[
        str, typer.Argument(metavar="MODULE:INTERFACE", help="Interface to compare: a Protocol, an ABC or a class.")
    ],
    reference: Annotated[
        str, typer.Option(metavar="MODULE:CLASS", help="Reference implementation, or a function that creates it.")
    ],
    test: Annotated[
        str, typer.Option(metavar="MODULE:CLASS", help="Implementation to test, or a function that creates it.")
    ],
    to: Annotated[
        Path | None,
        typer.Option(
            "--output", "-o", metavar="FILE", help="Write the generated test to this file instead of printing it."
        ),
    ] = None,
    run: Annotated[bool, typer.Option("--run", help="Run the comparison now.")] = False,
    examples: Annotated[int, typer.Option(min=1, help="Number of runs.")] = EXAMPLES,
    calls: Annotated[int, typer.Option(min=1, help="Maximum number of calls in a run.")] = CALLS_MAX,
    seed: Annotated[int, typer.Option(min=0, help="Random seed. The same seed produces the same calls.")] = 0,
    messages: Annotated[bool, typer.Option("--messages", help="Also compare the messages of exceptions.")] = False,
    json: Annotated[bool, typer.Option("--json", help="With --run, print the result as one JSON object.")] = False,
) -> None:
    """Fuzz two implementations of an interface, comparing them call by call. Either generate the test or run it."""
    try:
        import hypothesis  # noqa: F401 - an optional extra
    except ModuleNotFoundError:
        output.fail("fuzzing needs Hypothesis. In a clone of Riverbus: pip install '.[fuzz]'", code=output.USAGE)
    from riverbus.fuzz.equivalence import SHRINKS_MAX, TestFile, disagreement
    from riverbus.fuzz.interface import Unusable, make_contract
    from riverbus.fuzz.search import Search

    sys.path.insert(0, os.getcwd())
    declared, right, other = (_loaded(each) for each in (interface, reference, test))
    try:
        contract = make_contract(declared, right, other, errors="message" if messages else "type")
        search = Search(contract, calls, SHRINKS_MAX)
        file = TestFile(contract)
        file.add_search({"examples": examples, "calls_max": calls, "seed": seed})
        found = search.find(examples, seed) if run else None
    except Unusable as error:
        output.fail(str(error), code=output.USAGE)
    except Exception as error:  # noqa: BLE001 - a generator, a comparison or an invariant of the user's
        traceback.print_exc()
        output.fail(f"the comparison could not continue: {type(error).__name__}: {error}", code=output.USAGE)
    if found is not None:
        file.add_found(found)
    if to is not None:
        _write(to, file.text())
    elif not run:
        output.write_line(file.text().rstrip("\n").encode())
    if not run:
        return
    shown = None if found is None else disagreement(contract, search, found)
    figures = search.figures
    if json:
        counts = {"runs": figures.runs, "calls": figures.calls, "raised": figures.raised}
        difference = None if found is None else str(found.difference)
        output.print_json({**counts, "difference": difference, "test": None if shown is None else shown.source})
    elif shown is None:
        counted = f"{figures.runs} runs, {figures.calls} calls, of which {figures.raised} raised: no difference"
        output.write_line(counted.encode())
    else:
        output.write_line(shown.source.rstrip("\n").encode())
    if shown is not None and found is not None:
        output.fail(f"{test} differs from {reference} after {shown.calls} calls: {found.difference}")


def _loaded(target: str) -> Any:
    """The object of `package.module:Name` or `package.module:Outer.Inner`. Ends the command if there is none."""
    module, _, path = target.partition(":")
    if not module or not path:
        output.fail(f"a class or function must be given as module:Name, got {echoed(target)}", code=output.USAGE)
    try:
        found = import_module(module)
    except Exception as error:  # noqa: BLE001 - a user's module may raise anything
        output.fail(f"{target}: the module cannot be imported: {type(error).__name__}: {error}", code=output.USAGE)
    for step in path.split("."):
        if not hasattr(found, step):
            output.fail(f"{target}: there is no {step!r} in {module}", code=output.USAGE)
        found = getattr(found, step)
    return found


def _write(path: Path, text: str) -> None:
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        output.fail(f"--output {path}: {error.strerror}", code=output.USAGE)
