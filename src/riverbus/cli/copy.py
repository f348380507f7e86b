"""`riverbus copy SOURCE TARGET` copies keys and functions between Redis, Valkey and Riverbus, in any direction."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Annotated, TypeVar
from urllib.parse import parse_qsl, quote, urlencode

import msgspec
import typer

from riverbus.cli import output
from riverbus.cli.options import Json, Login, Target, parse_redis, plain_target, run, source_of, with_login
from riverbus.client.address import Address
from riverbus.copying.copier import NO_DATABASE, Copier
from riverbus.copying.keys import CHANGED
from riverbus.copying.report import CONFLICTS, EVICTED, EXTRA, MISSING, OWN, Findings, Plan, Report
from riverbus.copying.server import SOURCE, Stopped
from riverbus.copying.undo_file import BadUndoFile, UndoReader
from riverbus.copying.undoing import Undoer, UndoReport
from riverbus.limits import KIB, MIB
from riverbus.quoting import echoed, redis_word, shell_word

R = TypeVar("R")
SOURCE_VARIABLE = "COPY_SOURCE_URL"
TARGET_VARIABLE = "COPY_TARGET_URL"
PROGRESS_S = 2.0
ITEMS_SHOWN = 10
PAUSE = "Writers and workers must pause before the last copy, until they use the target."
SWAPPED = "Check the URLs: the first is read, and the second is overwritten."
UNSEEN = (
    "the options of commands",
    "commands that your programs have not run since the source started",
    "commands that behave differently at the target",
    "data that is written later",
)
_TLS_FILES = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
_NOT_WITH_UNDO = (
    "--undo reverses a whole run, so it must not be combined with "
    "--delete, --delete-all, --max-delete, --database, --match or --undo-file"
)
_REMEDIES = {
    **dict.fromkeys(CONFLICTS, "--replace overwrites it"),
    EXTRA: "--delete removes it",
    OWN: "--delete-all removes it",
    CHANGED: "pause its writers",
    NO_DATABASE: "--database FROM:TO gives it another number",
}


_SourceArgument = Annotated[
    str | None,
    typer.Argument(
        metavar="SOURCE",
        envvar=SOURCE_VARIABLE,
        help="Server to copy from: redis://[USER:PASSWORD@]HOST:PORT[,HOST:PORT...], or rediss:// for TLS.",
    ),
]
_TargetArgument = Annotated[
    str | None,
    typer.Argument(
        metavar="TARGET",
        envvar=TARGET_VARIABLE,
        help="Server to copy to. Both URLs are required, except with --undo.",
    ),
]
_DryRunOption = Annotated[
    bool,
    typer.Option(
        "--dry-run", help="Write nothing. Report whether the data fits in the target, and what cannot be copied."
    ),
]
_DeleteOption = Annotated[
    bool,
    typer.Option("--delete", help="Delete data that exists only at the target, except Riverbus's own streams."),
]
_DeleteAllOption = Annotated[
    bool,
    typer.Option(
        "--delete-all",
        help="Like --delete, but also delete Riverbus's own streams: answers, conversations and HTTP streams.",
    ),
]
_MaxDeleteOption = Annotated[
    int | None,
    typer.Option(
        metavar="N",
        min=0,
        help="Refuse to run if more than N keys would be deleted or overwritten.",
        show_default="no limit",
    ),
]
_ForceOption = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Delete even if the source is empty. With --undo, accept a server that has another address and run ID.",
    ),
]
_UndoFileOption = Annotated[
    Path | None,
    typer.Option(
        metavar="PATH",
        help="Record the target's previous state in this new file.",
        show_default="a new file in ~/.local/state/riverbus",
    ),
]
_UndoOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="Reverse the copy that wrote this undo file. "
        "Keys that have changed since are skipped, unless you add --replace.",
    ),
]
_DatabaseOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="FROM[:TO]",
        help="Copy only database FROM, optionally into database TO. Can be repeated.",
        show_default="all",
    ),
]


@with_login
def copy(
    login: Login,
    context: typer.Context,
    source: _SourceArgument = None,
    target: _TargetArgument = None,
    dry_run: _DryRunOption = False,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite data that differs at the target.")] = False,
    delete: _DeleteOption = False,
    delete_all: _DeleteAllOption = False,
    max_delete: _MaxDeleteOption = None,
    force: _ForceOption = False,
    undo_file: _UndoFileOption = None,
    undo: _UndoOption = None,
    database: _DatabaseOption = None,
    match: Annotated[
        str, typer.Option(metavar="GLOB", help="Copy only keys that match this glob pattern, as in SCAN.")
    ] = "*",
    json: Json = False,
) -> None:
    """Copy keys and functions from Redis or Valkey to Riverbus, or in the other direction, and compare both sides.

    You can rehearse the copy as often as you like. For the final run, pause all writers and pass --replace --delete.
    Each run records the target's previous state in an undo file, so that --undo can reverse the run.

    The user, password and TLS options apply to the target. Put the credentials for the source in its URL.

    The exit code is 0 if both sides are equal or a dry run finds no obstacle, and 1 otherwise.
    """
    if undo is not None:
        if delete or delete_all or database or match != "*" or undo_file or max_delete is not None:
            output.fail(_NOT_WITH_UNDO, code=output.USAGE)
        is_only_url = _is_typed(context, "source") and not _is_typed(context, "target")
        _start_undo(login, undo, source if is_only_url else target, dry_run, force, replace, json)
        return
    if source is None or target is None:
        context.fail(f"Missing argument '{'SOURCE' if source is None else 'TARGET'}'.")
    if undo_file is not None and undo_file != Path(os.devnull) and os.path.lexists(undo_file):
        output.fail(f"--undo-file must name a new file, and {undo_file} exists", code=output.USAGE)
    reading = plain_target(source, source_of(source, "the URL SOURCE", SOURCE_VARIABLE))
    writing = login.at(target, source_of(target, "the URL TARGET", TARGET_VARIABLE), is_ours=False)
    with output.usage_errors():
        addresses = _address(source), _address(writing.url)
        databases = _parse_databases(database) if database else None
    plan = Plan(
        *addresses,
        databases,
        os.fsencode(match),
        replaces=replace,
        deletes=delete or delete_all,
        is_dry=dry_run,
        deletes_own=delete_all,
        is_forced=force,
        max_delete=max_delete,
        undo_file=undo_file,
        target_url=_without_password(addresses[1], writing.url),
    )
    run(writing, _copy(plan, reading, writing, json))


def _address(url: str) -> Address:
    address, database = parse_redis(url)
    if database is not None:
        raise ValueError(f"a URL must not include a database, got /{database}: remove it, or use --database {database}")
    return address


def _without_password(address: Address, url: str) -> str:
    """Returns a URL for the undo file. Its TLS files have absolute paths, so that it works in any directory."""
    user = f"{quote(address.user, safe='')}{':' if address.password == '' else ''}@" if address.user else ""
    hosts = ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in address.hosts)
    options = parse_qsl(url.partition("?")[2])
    query = urlencode([(name, os.path.abspath(value) if name in _TLS_FILES else value) for name, value in options])
    return f"{url.partition('://')[0]}://{user}{hosts}?{query}".removesuffix("?")


def _is_typed(context: typer.Context, argument: str) -> bool:
    """True if an argument is on the command line, and not taken from its variable."""
    origin = context.get_parameter_source(argument)
    return origin is not None and origin.name == "COMMANDLINE"


def _parse_databases(texts: list[str]) -> dict[int, int]:
    """Returns the target's database for each of the source's. Raises ValueError."""
    databases: dict[int, int] = {}
    for text in texts:
        numbers = re.fullmatch(r"([0-9]{1,9})(?::([0-9]{1,9}))?", text)
        if numbers is None:
            raise ValueError(f"--database must be a number, or two as in 20:3, got {echoed(text)}")
        number, new_number = int(numbers[1]), int(numbers[2] or numbers[1])
        if number in databases or new_number in databases.values():
            raise ValueError(f"--database must name each side's database once, and {text} repeats one")
        databases[number] = new_number
    return databases


async def _copy(plan: Plan, source: Target, target: Target, json: bool) -> None:
    copier = Copier(plan, lambda path: output.errors.print(f"recording the target's previous state in {path}"))

    def explain(problem: str) -> str:
        return (source if problem.startswith(SOURCE) else target).explained(problem)

    def report_stop(problem: str) -> None:
        if json and copier.undo.path is not None:
            output.print_json(_as_json(copier) | {"is_ok": False, "error": problem})
        elif not json:
            output.say(*_findings(copier.report.not_undoable), *_undo_lines(copier))

    report = await _supervised(copier, copier.run(), explain, report_stop)
    if json:
        output.print_json(_as_json(copier))
    elif plan.is_dry:
        output.say(*_forecast(plan, report))
    elif report.refusals:
        output.say(*report.refusals, f"Nothing was changed. {SWAPPED}")
    else:
        output.say(*_result(copier, plan, report))
    if not report.is_ok:
        raise typer.Exit(output.FAILED)


async def _supervised(
    worker: Copier | Undoer,
    work: Awaitable[R],
    explain: Callable[[str], str],
    report_stop: Callable[[str], None] = lambda _: None,
) -> R:
    """Shows the progress of the work. Ends the command if the work stops."""
    showing = asyncio.create_task(_show_progress(worker))
    try:
        return await work
    except Stopped as error:
        problem = explain(str(error))
        output.complain(problem)
        report_stop(problem)
        raise typer.Exit(output.FAILED) from None
    except asyncio.CancelledError:
        output.complain("interrupted: run the same command again to finish")
        report_stop("interrupted")
        raise
    finally:
        showing.cancel()


async def _show_progress(worker: Copier | Undoer) -> None:
    while True:
        await asyncio.sleep(PROGRESS_S)
        progress = worker.progress
        output.errors.print(f"{progress.step}: {progress.done:,} of {max(progress.done, progress.total):,} keys")


def _as_json(copier: Copier) -> dict[str, object]:
    plan, report, path = copier.plan, copier.report, copier.undo.path
    fields: dict[str, object] = msgspec.to_builtins(report)
    return fields | {
        "is_dry_run": plan.is_dry,
        "fits": report.fits,
        "is_ok": report.is_ok,
        "scope": _scope(plan),
        "cannot_see": UNSEEN if plan.is_dry else (),
        "undo_file": path and str(path),
        "undo_command": path and _undo_command(path),
        "undo_counts": path and copier.undo.counts,
    }


def _undo_command(path: Path) -> str:
    return f"riverbus copy --undo {shell_word(path)}"


def _undo_lines(copier: Copier) -> Iterator[str]:
    if (path := copier.undo.path) is not None:
        counts = copier.undo.counts
        yield (
            f"undo file: {path} (keys added: {counts.added:,}, overwritten: {counts.overwritten:,}, "
            f"deleted: {counts.deleted:,}; libraries: {counts.libraries:,})"
        )
        yield f"to reverse this run: {_undo_command(path)}"


def _start_undo(
    login: Login, path: Path, url: str | None, is_dry: bool, is_forced: bool, replaces: bool, json: bool
) -> None:
    with ExitStack() as stack:
        try:
            file = UndoReader(path, stack.enter_context(path.open("rb")))
        except OSError as error:
            output.fail(f"--undo {path}: {error.strerror or error}", code=output.USAGE)
        except BadUndoFile as error:
            output.fail(str(error), code=output.USAGE)
        origin = source_of(url, "the URL TARGET", TARGET_VARIABLE) if url else "the undo file"
        target = login.at(url or file.header.url, origin, is_ours=False)
        with output.usage_errors():
            address = _address(target.url)
            recorded, _ = parse_redis(file.header.url.partition("?")[0])
        is_known = is_forced or not set(address.hosts).isdisjoint(recorded.hosts)
        run(target, _undo(Undoer(file, address, is_dry, is_known, replaces), target, is_dry, json))


async def _undo(undoer: Undoer, target: Target, is_dry: bool, json: bool) -> None:
    report = await _supervised(undoer, undoer.run(), target.explained)
    if json:
        output.print_json(msgspec.to_builtins(report) | {"is_dry_run": is_dry, "is_ok": report.is_ok})
    else:
        output.say(*_undo_result(report, is_dry))
    if not report.is_ok:
        raise typer.Exit(output.FAILED)


def _undo_result(report: UndoReport, is_dry: bool) -> Iterator[str]:
    restored, removed, changed = (
        ("to restore", "to remove", "to change") if is_dry else ("restored", "removed", "changed")
    )
    yield (
        f"keys: {report.restored:,} {restored}, {report.removed:,} {removed}, {report.unchanged:,} already in their "
        f"previous state; libraries of functions: {report.libraries:,} {changed}"
    )
    yield from _findings(report.skipped)
    yield from _findings(report.failures)
    yield from report.warnings
    verdict = f"The copy {'can be' if is_dry else 'is'} undone{'' if report.is_ok else ' only in part: see above'}."
    yield f"Nothing was written. {verdict}" if is_dry else verdict


def _result(copier: Copier, plan: Plan, report: Report) -> Iterator[str]:
    yield (
        f"keys: {report.copied:,} copied, {report.replaced:,} replaced, {report.deleted:,} deleted, "
        f"{report.unchanged:,} unchanged; libraries of functions: {report.libraries:,} changed"
    )
    yield from _undo_lines(copier)
    yield from _remarks(report)
    if report.is_equal:
        equal = f"equal{_exceptions(report)}: {report.compared:,} keys compared."
        scope = [] if plan.is_whole else [f"This covers only {_scope(plan)}."]
        if scope:
            yield f"The copied part ({_scope(plan)}) is {equal}"
        notes = [*scope, *_reservations(report), "Later writes at the source are not copied."]
        yield " ".join([f"Both sides are {equal}", *notes])
        return
    yield "The sides differ." if report.differences else "The sides may differ."
    if report.source_writes or report.differences.keys() & {MISSING, CHANGED, EXTRA, *CONFLICTS}:
        yield f"{PAUSE} With --replace --delete, it makes the target equal to the source."


def _forecast(plan: Plan, report: Report) -> Iterator[str]:
    yield (
        f"keys: {report.copied:,} to copy, {report.replaced:,} to replace, {report.deleted:,} to delete, "
        f"{report.unchanged:,} unchanged; libraries of functions: {report.libraries:,} to change"
    )
    yield _budget("memory", report.memory_needed, report.memory_free, report.memory_evictable)
    if report.disk_needed > 0:
        yield _budget("disk, for streams", report.disk_needed, report.disk_free)
    if report.statistics_s is not None:
        yield f"commands: the source's statistics begin at its last start, {timedelta(seconds=report.statistics_s)} ago"
    if report.missing_commands:
        yield f"the source's clients have used commands that the target lacks: {', '.join(report.missing_commands)}"
    yield from _remarks(report)
    yield from report.obstacles
    yield from (f"advice: {step}" for step in report.advice)
    if report.refusals:
        yield from report.refusals
        yield f"The copy would refuse to run. {SWAPPED}"
    yield " ".join(["Nothing was written.", _prospect(plan, report), *_reservations(report)])
    yield f"A dry run cannot see: {'; '.join(UNSEEN)}."
    yield PAUSE


def _prospect(plan: Plan, report: Report) -> str:
    if not report.is_ok:
        return "Not everything can move: see above."
    scope = "" if plan.is_whole else f" ({_scope(plan)})"
    condition = ", if you follow the advice above" if report.advice else ""
    if report.not_checked:
        return f"What was checked{scope} can move{condition}."
    is_all_kept = report.memory_free is None or report.memory_needed <= report.memory_free
    if scope or condition or not is_all_kept:
        return f"The data{scope} can move{'' if is_all_kept else ', except what the target evicts'}{condition}."
    return "Everything can move."


def _scope(plan: Plan) -> str:
    databases = ", ".join(f"database {number}" for number in plan.databases or ()) or "all databases"
    return databases if plan.pattern == b"*" else f"keys that match {redis_word(plan.pattern)} in {databases}"


def _exceptions(report: Report) -> str:
    titles = {EVICTED: "evicted keys", OWN: "kept streams"}
    counts = [f"{finding.count:,} {titles[reason]}" for reason, finding in report.tolerated.items()]
    return f", except for {' and '.join(counts)}" if counts else ""


def _reservations(report: Report) -> Iterator[str]:
    """Yields a sentence for each thing that a verdict does not cover."""
    if report.left_behind:
        counts = ", ".join(f"{count:,} in {database}" for database, count in report.left_behind.items())
        yield f"Keys that remain only at the source: {counts}."
    if report.not_checked:
        yield f"Not checked: {'; '.join(report.not_checked)}."


def _budget(title: str, needed: int, free: int | None, evictable: int = 0) -> str:
    need = f"needs about {_size(max(0, needed))}"
    if free is None:
        return f"{title}: the data {need}, and the target reports no limit"
    if needed <= free:
        verdict = "fits"
    elif needed - evictable <= free:
        verdict = "fits if the target evicts keys, which its policy allows"
    else:
        verdict = "does not fit"
    return f"{title}: the data {verdict}: it {need}, and {_size(free)} are free"


def _remarks(report: Report) -> Iterator[str]:
    yield from _findings(report.failures)
    yield from _findings(report.differences)
    yield from _findings(report.tolerated)
    yield from _findings(report.not_undoable)
    yield from report.warnings
    yield from (f"not checked: {check} ({reason})" for check, reason in report.not_checked.items())
    if report.source_writes:
        yield f"the source is still being written: {', '.join(report.source_writes)}"


def _findings(findings: Findings) -> Iterator[str]:
    for reason, finding in findings.items():
        remedy = f" ({_REMEDIES[reason]})" if reason in _REMEDIES else ""
        yield from (f"{item} {reason}{remedy}" for item in finding.items[:ITEMS_SHOWN])
        if finding.count > ITEMS_SHOWN:
            yield f"... and {finding.count - ITEMS_SHOWN:,} more like these: see --json"


def _size(size: int) -> str:
    return f"{size / MIB:,.1f} MiB" if size >= MIB else f"{size / KIB:,.1f} KiB"
