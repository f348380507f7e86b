"""Stores the libraries of Redis functions, as part of the replicated table of loaded scripts (known_scripts.py).

Every change creates a new `Libraries` object and leaves the old object untouched. A rejected change therefore needs no
rollback, and a transaction or snapshot can keep using the object that it started with.

A function's *stamp* identifies both the function and one particular load of its library. A call takes effect only if
the table still contains that stamp, so a call cannot commit after its library has been replaced.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from hashlib import sha256
from typing import NamedTuple

from riverbus import limits
from riverbus.commands import LibrariesChange, LibrariesRemove, LibrariesStore, Library
from riverbus.messages import ErrorReply

NO_LIBRARY = ErrorReply("ERR Library not found")
TOO_MANY_LIBRARIES = ErrorReply(
    f"ERR the libraries of functions can have {limits.LIBRARIES_BYTES_MAX >> 20} MiB together: "
    "remove some with FUNCTION DELETE"
)


class LoadedLibrary(NamedTuple):
    library: Library
    version: bytes  # differs for each load. Lua machines cache the library under it


class LoadedFunction(NamedTuple):
    name: bytes
    flags: frozenset[bytes]
    code: bytes  # these two are its library's
    version: bytes
    stamp: bytes


def library_bytes(library: Library) -> int:
    """Returns the bytes that a library counts against the limit of all libraries, with its overhead."""
    texts = sum(len(each.name) + len(each.description or b"") for each in library.functions)
    return len(library.code) + texts + limits.FUNCTION_EXTRA_BYTES * len(library.functions)


class Libraries:
    """The libraries by name, and their functions by lower-case name and by stamp."""

    def __init__(self) -> None:
        self.by_name: dict[bytes, LoadedLibrary] = {}
        self.functions: dict[bytes, LoadedFunction] = {}
        self.by_stamp: dict[bytes, LoadedFunction] = {}
        self.size = 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Libraries) and self.by_name == other.by_name

    @cached_property
    def stamp(self) -> bytes:
        """The stamp of the whole table."""
        return sha256(b" ".join([each.version for each in self.by_name.values()])).digest()

    def has_all(self, stamps: Iterable[bytes]) -> bool:
        """True if each stamp is that of a present function, or that of the whole table."""
        return all(stamp in self.by_stamp or stamp == self.stamp for stamp in stamps)

    def after(self, change: LibrariesChange, index: int) -> Libraries | ErrorReply:
        """Returns the table that the change makes in the entry with this index, or the change's refusal."""
        return self._without(change.name) if isinstance(change, LibrariesRemove) else self._with(change, index)

    def add(self, loaded: LoadedLibrary) -> ErrorReply | None:
        """Adds a library to a table that is still being built. After an error, the table is of no more use."""
        library, version = loaded
        if library.name in self.by_name:
            return _exists("Library {}", library.name)
        self.by_name[library.name] = loaded
        self.size += library_bytes(library)
        for name, _, flags in library.functions:
            if name.lower() in self.functions:
                return _exists("Function {}", name)
            function = LoadedFunction(name, frozenset(flags), library.code, version, b"%b %b" % (version, name))
            self.functions[name.lower()] = self.by_stamp[function.stamp] = function
        return None

    def _without(self, name: bytes | None) -> Libraries | ErrorReply:
        if name is None:
            return Libraries()
        if name not in self.by_name:
            return NO_LIBRARY
        table = self._copy()
        table._remove(name)
        return table

    def _with(self, change: LibrariesStore, index: int) -> Libraries | ErrorReply:
        table = Libraries() if change.policy == "flush" else self._copy()
        for name, _, _ in change.libraries:
            if name in table.by_name and change.policy == "load":
                return _exists("Library '{}'", name)
            if name in table.by_name and change.policy == "replace":
                table._remove(name)
        for library in change.libraries:
            if (error := table.add(self._with_version(library, index))) is not None:
                return error
        return table if table.size <= limits.LIBRARIES_BYTES_MAX else TOO_MANY_LIBRARIES

    def _with_version(self, library: Library, index: int) -> LoadedLibrary:
        """Gives a library its version. An unchanged one keeps its own, because programs load theirs at each start."""
        present = self.by_name.get(library.name)
        if present is not None and present.library == library:
            return present
        return LoadedLibrary(library, b"%d:%b" % (index, sha256(library.code).hexdigest()[:32].encode()))

    def _copy(self) -> Libraries:
        table = Libraries()
        table.by_name = self.by_name.copy()
        table.functions = self.functions.copy()
        table.by_stamp = self.by_stamp.copy()
        table.size = self.size
        return table

    def _remove(self, name: bytes) -> None:
        library = self.by_name.pop(name).library
        self.size -= library_bytes(library)
        for declared in library.functions:
            function = self.functions.pop(declared.name.lower())
            del self.by_stamp[function.stamp]


def _exists(subject: str, name: bytes) -> ErrorReply:
    return ErrorReply(f"ERR {subject.format(name.decode(errors='replace'))} already exists")
