"""Copies and compares libraries of functions, by their source code."""

from __future__ import annotations

from riverbus.client.values import Refused
from riverbus.copying.keys import problem_of
from riverbus.copying.report import DIFFERENT, EXTRA, MISSING, Plan, Report
from riverbus.copying.server import Command, Server
from riverbus.copying.undo_file import LibraryChange, UndoWriter
from riverbus.quoting import redis_word

_NO_FUNCTIONS = "needs FUNCTION, which the target lacks or refuses"


async def copy_libraries(source: Server, target: Server, plan: Plan, report: Report, undo: UndoWriter) -> None:
    """Makes the target's libraries those of the source as far as the plan allows, and reports the rest."""
    wanted = await read_libraries(source)
    if wanted is None:
        if int(source.facts.get("number_of_libraries", 0)):
            report.differences.add("can't be read: the source refuses FUNCTION LIST", "every library")
        elif source.version >= (7,):
            report.skip("functions", "the source refuses FUNCTION LIST, so none is copied")
        return
    found = await read_libraries(target)
    differences = _differences(wanted, found, plan)
    for name, reason in list(differences.items()):
        if plan.mends(reason):
            command: Command = (b"FUNCTION", b"LOAD", *([b"REPLACE"] if plan.replaces else []), wanted[name])
        elif reason == EXTRA and plan.deletes:
            command = (b"FUNCTION", b"DELETE", name)
        else:
            continue
        del differences[name]
        try:
            if not plan.is_dry:
                undo.record(target.database, libraries=[LibraryChange(name, (found or {}).get(name), wanted.get(name))])
                await target.call(*command)
            report.libraries += 1
        except Refused as error:
            report.failures.add(problem_of(error), f"library {redis_word(name)}")
    if not plan.is_dry:
        differences = _differences(wanted, await read_libraries(target), plan)
    for name, reason in differences.items():
        report.differences.add(reason, f"library {redis_word(name)}")


def _differences(wanted: dict[bytes, bytes], found: dict[bytes, bytes] | None, plan: Plan) -> dict[bytes, str]:
    """Says how each library differs. Extra ones come first, since they may hold the name of a wanted function."""
    if found is None:
        return dict.fromkeys(wanted, _NO_FUNCTIONS)
    extra = {name: EXTRA for name in found if name not in wanted and plan.is_whole}
    return extra | {name: DIFFERENT if name in found else MISSING for name in wanted if found.get(name) != wanted[name]}


async def read_libraries(server: Server) -> dict[bytes, bytes] | None:
    [listed] = await server.ask([(b"FUNCTION", b"LIST", b"WITHCODE")])
    return None if isinstance(listed, Refused) else {each[b"library_name"]: each[b"library_code"] for each in listed}
