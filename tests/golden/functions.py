"""Libraries of functions and COPY in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus import commands as c


def _library(name: bytes, function: bytes) -> c.Library:
    code = b"""#!lua name=%b
redis.register_function{function_name='%b', callback=function() end, description='\xff', flags={'no-writes'}}"""
    return c.Library(name, code % (name, function), (c.DeclaredFunction(function, b"\xff", (b"no-writes",)),))


LIBRARIES = [_library(b"replaced", b"New"), _library(b"in_multi", b"queued")]
CHANGES = (
    c.LibrariesStore((_library(b"flushed", b"f"),), "load"),
    c.LibrariesRemove(None),
    c.LibrariesStore((_library(b"replaced", b"old"), _library(b"deleted", b"f")), "flush"),
    c.LibrariesStore((_library(b"refused", b"F"),), "append"),
    c.LibrariesStore((LIBRARIES[0],), "replace"),
    c.Transaction((), (c.LibrariesRemove(b"deleted"), c.LibrariesStore((LIBRARIES[1],), "load"))),
)
FUNCTION_ENTRIES = (
    *CHANGES,
    c.Transaction((), (c.LibrariesRemove(None),), function_stamps=(b"gone",)),
    c.Transaction((), (c.SetString(b"original", b"1"),), allows_oom=True),
    c.CopyKey(b"original", b"copied"),
    c.Del((b"original", b"copied")),
)
