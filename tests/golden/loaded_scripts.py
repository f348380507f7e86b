"""Loaded scripts in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import ScriptsClear, ScriptStore

LOADED_SCRIPTS = (
    ScriptStore(b"return 'flushed'", 0),
    ScriptsClear(),
    ScriptStore(b"return 'overtaken by the flush'", 0),
    ScriptStore(b"return 1", 1),
    ScriptStore(b"return '\xff'", 1),
    ScriptStore(b"return 1", 1),
)
SOURCES = [b"return 1", b"return '\xff'"]
