"""`riverbus copy SOURCE TARGET` copies keys and functions between Redis, Valkey and Riverbus, in any direction."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Iterator
from datetime import timedelta
from typing import Annotated

import msgspec
import typer

from riverbus.cli import output
from riverbus.cli.options import Json, Login, Target, parse_redis, plain_target, run, source_of, with_login
from riverbus.client.address import Address
from riverbus.copying.copier import NO_DATABASE, SOURCE, Copier
from riverbus.copying.keys import CHANGED
from riverbus.copying.report import CONFLICTS, EVICTED, EXTRA, MISSING, OWN, Findings, Plan, Report
from riverbus.copying.server import Stopped
from riverbus.limits import KIB, MIB
from riverbus.quoting import echoed, redis_word

SOURCE_VARIABLE = "COPY_SOURCE_URL"
TARGET_VARIABLE = "COPY_TARGET_URL"
PROGRESS_S = 2.0
ITEMS_SHOWN = 10
PAUSE = "Writers and workers must pause before the last copy, until they use the target."
SWAPPED = (
    "Check the URLs: the first is read, and the second is overwritten. If a database is not meant, name the others "
    "with --database. Only if the source has the newer data, add --force."
)
_REMEDIES = {
    **dict.fromkeys(CONFLICTS, "--replace overwrites it"),
    EXTRA: "--delete removes it",
    OWN: "--delete-all removes it",
    CHANGED: "pause its writers",
    NO_DATABASE: "--database FROM:TO gives it another number",
}


_SourceArgument = Annotated[
    str,
    typer.Argument(
        metavar="SOURCE",
        envvar=SOURCE_VARIABLE,
        help="Server to copy from: redis://[USER:PASSWORD@]HOST:PORT[,HOST:PORT...], or rediss:// for TLS.",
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
    source: _SourceArgument,
    target: Annotated[str, typer.Argument(metavar="TARGET", envvar=TARGET_VARIABLE, help="Server to copy to.")],
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run", help="Write nothing. Report whether the data fits in the target, and what cannot be copied."
        ),
    ] = False,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite data that differs at the target.")] = False,
    delete: Annotated[
        bool,
        typer.Option("--delete", help="Delete data that exists only at the target, except Riverbus's own streams."),
    ] = False,
    delete_all: Annotated[
        bool,
        typer.Option(
            "--delete-all",
            help="Like --delete, but also delete Riverbus's own streams: answers, conversations and HTTP streams.",
        ),
    ] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Copy, replace and delete even if the target appears to have newer data than the source."
        ),
    ] = False,
    database: _DatabaseOption = None,
    match: Annotated[
        str, typer.Option(metavar="GLOB", help="Copy only keys that match this glob pattern, as in SCAN.")
    ] = "*",
    json: Json = False,
) -> None:
    """Copy keys and functions from Redis or Valkey to Riverbus, or in the other direction, and compare both sides.

    You can rehearse the copy as often as you like. For the final run, pause all writers and pass --replace --delete.

    The user, password and TLS options apply to the target. Put the credentials for the source in its URL.

    The exit code is 0 if both sides are equal or a dry run finds no obstacle, and 1 otherwise.
    """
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
    )
    run(writing, _copy(plan, reading, writing, json))


def _address(url: str) -> Address:
    address, database = parse_redis(url)
    if database is not None:
        raise ValueError(
            f"a URL must name no database, and has /{database}: leave it out, or use --database {database}"
        )
    return address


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
    copier = Copier(plan)
    showing = asyncio.create_task(_show_progress(copier))
    try:
        report = await copier.run()
    except Stopped as error:
        problem = str(error)
        output.fail((source if problem.startswith(SOURCE) else target).explained(problem))
    except asyncio.CancelledError:
        output.complain("interrupted: run the same command again to finish")
        raise
    finally:
        showing.cancel()
    if json:
        derived = {"is_dry_run": plan.is_dry, "fits": report.fits, "is_ok": report.is_ok, "scope": _scope(plan)}
        output.print_json(msgspec.to_builtins(report) | derived)
    elif plan.is_dry:
        output.say(*_forecast(plan, report))
    elif report.refusals:
        output.say(*report.refusals, f"Nothing was changed. {SWAPPED}")
    else:
        output.say(*_result(plan, report))
    if not report.is_ok:
        raise typer.Exit(output.FAILED)


async def _show_progress(copier: Copier) -> None:
    while True:
        await asyncio.sleep(PROGRESS_S)
        progress = copier.progress
        output.errors.print(f"{progress.step}: {progress.done:,} of {max(progress.done, progress.total):,} keys")


def _result(plan: Plan, report: Report) -> Iterator[str]:
    yield (
        f"keys: {report.copied:,} copied, {report.replaced:,} replaced, {report.deleted:,} deleted, "
        f"{report.unchanged:,} unchanged; libraries of functions: {report.libraries:,} changed"
    )
    yield from _remarks(report)
    if report.is_equal:
        equal = "Both sides are equal" if plan.is_whole else f"The copied part ({_scope(plan)}) is equal"
        verdict = f"{equal}{_exceptions(report)}: {report.compared:,} keys compared."
        yield " ".join([verdict, *_reservations(report), "Later writes at the source are not copied."])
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
        yield f"commands: the source has counted them since its start, {timedelta(seconds=report.statistics_s)} ago"
    if report.missing_commands:
        yield f"the source's clients have used commands that the target lacks: {', '.join(report.missing_commands)}"
    yield from _remarks(report)
    yield from report.obstacles
    yield from (f"advice: {step}" for step in report.advice)
    if report.refusals:
        yield from report.refusals
        yield f"The copy would refuse to run. {SWAPPED}"
    yield " ".join(["Nothing was written.", _prospect(plan, report), *_reservations(report)])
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
        yield f"Keys that stay behind at the source: {counts}."
    if report.not_checked:
        yield f"Not checked: {'; '.join(report.not_checked)}."


def _budget(title: str, needed: int, free: int | None, evictable: int = 0) -> str:
    need = f"needs about {_size(max(0, needed))}"
    if free is None:
        return f"{title}: the data {need}, and the target states no limit"
    if needed <= free:
        verdict = "fits"
    elif needed - evictable <= free:
        verdict = "fits if the target evicts, as it may"
    else:
        verdict = "does not fit"
    return f"{title}: the data {verdict}: it {need}, and {_size(free)} are free"


def _remarks(report: Report) -> Iterator[str]:
    yield from _findings(report.failures)
    yield from _findings(report.differences)
    yield from _findings(report.tolerated)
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
