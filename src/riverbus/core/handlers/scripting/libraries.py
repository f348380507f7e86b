"""Executes the FUNCTION subcommands, and looks up functions for the slow path, on a working copy of the libraries.

`LibrariesDraft` starts from this node's table of libraries after a read index. It records the changes that are made,
and the version stamps of the libraries that were used.

A standalone FUNCTION command writes its change to the Raft log as is, and the replicas validate the change again. In a
slow-path job, such as an EXEC that contains FUNCTION LOAD, the changes are committed in the same transaction as the
job's other writes. That transaction fails with a conflict if one of the recorded stamps is no longer current
(commits.py).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from riverbus import commands, limits
from riverbus.commands import LibrariesChange, LibrariesRemove, LibrariesStore, Library, LibraryCommand
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.local.state import keyspace_of
from riverbus.core.loop.cold_reads import waiting_for
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.declarations import ALLOW_STALE, library_name, registered_functions
from riverbus.core.model.glob import Glob
from riverbus.core.model.known_scripts import SCRIPTS_SHARD
from riverbus.core.model.libraries import TOO_MANY_LIBRARIES, Libraries, LoadedFunction, library_bytes
from riverbus.core.model.library_dumps import codes_in, dump
from riverbus.core.model.refusals import NO_INTERPRETER, NOT_IN_SCRIPT
from riverbus.core.ports.interfaces import Script, ScriptAborted
from riverbus.core.sessions.registry import Registry
from riverbus.messages import OK, ErrorReply, Fields, Members, Reply, Status

_ENGINE = b"LUA"
_FUNCTION_US = 5


class LibrariesDraft:
    """The libraries as one command, or one run of a job, sees them. Its tasks raise ScriptAborted."""

    def __init__(
        self, registry: Registry, permit: Permit, await_read_index: Callable[[], Task[ErrorReply | None]]
    ) -> None:
        self.changes: list[LibrariesChange] = []
        self.stamps: set[bytes] = set()
        self._registry = registry
        self._permit = permit
        self._await_read_index = await_read_index
        self._table: Libraries | None = None

    @property
    def is_current(self) -> bool:
        """True if this node's replica still has all that was used."""
        return self._replicated().has_all(self.stamps)

    def find(self, name: bytes) -> Task[LoadedFunction | None]:
        """Returns the function with this name. Only one with `allow-stale` is found without a majority."""
        try:
            table = yield from self._open()
        except ScriptAborted:
            table = self._replicated()
            stale = table.functions.get(name.lower())
            if stale is None or ALLOW_STALE not in stale.flags:
                raise
        function = table.functions.get(name.lower())
        self._depend_on(table.stamp if function is None else function.stamp)
        return function

    def carry_out(self, command: LibraryCommand) -> Steps:
        """Carries out a subcommand of FUNCTION on the draft, and returns its reply."""
        table = yield from self._open()
        self._depend_on(table.stamp)
        match command:
            case commands.FunctionLoad(code, replaces):
                libraries = yield from self._compile_all([code])
                if isinstance(libraries, ErrorReply):
                    return libraries
                store = LibrariesStore(libraries, "replace" if replaces else "load")
                return self._change(table, store) or libraries[0].name
            case commands.FunctionRestore(payload, policy):
                codes = yield from codes_in(payload)
                libraries = codes if isinstance(codes, ErrorReply) else (yield from self._compile_all(codes))
                if isinstance(libraries, ErrorReply):
                    return libraries
                return self._change(table, LibrariesStore(libraries, policy)) or OK
            case commands.FunctionDelete(name):
                return self._change(table, LibrariesRemove(name)) or OK
            case commands.FunctionFlush():
                return self._change(table, LibrariesRemove(None)) or OK
            case commands.FunctionList():
                return (yield from _listing(table, command))
            case commands.FunctionDump():
                return (yield from dump(each.library.code for each in table.by_name.values()))
            case commands.FunctionStats():
                return (yield from _stats(self._registry, table))

    def _replicated(self) -> Libraries:
        return self._registry.backend.view.scripts.libraries

    def _open(self) -> Task[Libraries]:
        """Returns the draft's table. The first call takes it from the replica, between two entries."""
        if self._table is None:
            error = yield from self._await_read_index()
            if error is not None:
                raise ScriptAborted(error)
            while (store := keyspace_of(self._registry, SCRIPTS_SHARD).store).is_midway:
                yield from waiting_for(store.gate)
            self._table = self._replicated()
        return self._table

    def _depend_on(self, stamp: bytes) -> None:
        """Notes a stamp. After a change none is needed: the change depends on the whole table."""
        if not self.changes:
            self.stamps.add(stamp)

    def _change(self, table: Libraries, change: LibrariesChange) -> ErrorReply | None:
        """Changes the draft, or returns the refusal. What changes nothing is not logged."""
        changed = table.after(change, index=0)
        self._registry.queue.spend(len(table.functions))
        if isinstance(changed, ErrorReply):
            return changed
        if changed != table:
            self._table = changed
            self.changes.append(change)
        return None

    def _compile_all(self, codes: list[bytes]) -> Task[tuple[Library, ...] | ErrorReply]:
        """Returns the libraries with this code, or the first error."""
        libraries = []
        room = limits.LIBRARIES_BYTES_MAX
        for code in codes:
            library = (yield from self._compile(code)) if len(code) <= room else TOO_MANY_LIBRARIES
            if isinstance(library, ErrorReply):
                return library
            libraries.append(library)
            room -= library_bytes(library)
            yield _FUNCTION_US * len(library.functions)
        return tuple(libraries)

    def _compile(self, code: bytes) -> Task[Library | ErrorReply]:
        """Runs a library's code, and returns the library with the functions that it has registered."""
        name = library_name(code)
        if isinstance(name, ErrorReply):
            return name
        if self._registry.interpreter is None:
            return NO_INTERPRETER
        script = Script(code, b"", None, permit=self._permit, is_library=True)
        result = yield from self._registry.interpreter.run(script, _NoCommands())
        functions = result if isinstance(result, ErrorReply) else registered_functions(result.data)
        return functions if isinstance(functions, ErrorReply) else Library(name, code, functions)


class _NoCommands:
    """Implements `Caller` for the code of a library, which has no `redis.call` while it is loaded."""

    work = 0

    @property
    def draft(self) -> _NoCommands:
        return self

    def call(self, command: commands.Command) -> Reply:
        return NOT_IN_SCRIPT

    def is_allowed(self, command: commands.Command) -> bool:
        return False


def _listing(table: Libraries, command: commands.FunctionList) -> Steps:
    """Answers FUNCTION LIST. Its pattern ignores case."""
    pattern = b"*" if command.pattern is None else command.pattern.lower()
    matching = set((yield from Glob(pattern).select(map(bytes.lower, table.by_name))))
    rows: list[Reply] = []
    for library, _ in table.by_name.values():
        if library.name.lower() in matching:
            functions = list(map(_described, library.functions))
            code = [b"library_code", library.code] if command.with_code else []
            rows.append(Fields([b"library_name", library.name, b"engine", _ENGINE, b"functions", functions, *code]))
            yield _FUNCTION_US * len(functions)
    return rows


def _described(function: commands.DeclaredFunction) -> Reply:
    flags = Members([Status(flag.decode()) for flag in function.flags])
    return Fields([b"name", function.name, b"description", function.description, b"flags", flags])


def _stats(registry: Registry, table: Libraries) -> Steps:
    """Answers FUNCTION STATS, with the function that has run longest at any node in reach."""
    question = cluster_query.encode(cluster_query.WhichFunctionRuns())
    answers = yield from awaiting(registry, partial(registry.backend.ask_peers, question))
    found = [each.function for each in cluster_query.decode_answers(answers, cluster_query.LongestRun)]
    longest = max(filter(None, [registry.running_function(), *found]), default=None)
    running = None
    if longest is not None:
        running = Fields([b"name", longest.name, b"command", [*longest.words], b"duration_ms", longest.duration_ms])
    counts = Fields([b"libraries_count", len(table.by_name), b"functions_count", len(table.functions)])
    return Fields([b"running_script", running, b"engines", Fields([_ENGINE, counts])])
