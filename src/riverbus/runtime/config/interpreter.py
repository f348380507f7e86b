"""Checks that this Python has the optional modules of the standard library that a node needs.

CPython builds without such a module if the machine lacks the headers of its C library, as often happens with pyenv. A
node would notice only on first use, and for `_zstd` only in the child process that takes backups.
"""

from __future__ import annotations

from importlib import import_module

# Debian's packages with the headers.
OPTIONAL_MODULES = {
    "_ctypes": "libffi-dev",
    "_sqlite3": "libsqlite3-dev",
    "_ssl": "libssl-dev",
    "_zstd": "libzstd-dev",
    "zlib": "zlib1g-dev",
}


def explanation(module: str) -> str:
    """Says that an optional module is missing, and how to get it."""
    return (
        f"needs the standard library's module {module}, which this Python lacks: use a complete Python, such as one "
        f"from uv, or install {OPTIONAL_MODULES[module]} and build Python again"
    )


def missing(module: str, subject: str) -> list[str]:
    """Returns a problem if the optional module that `subject` needs can't be imported."""
    try:
        import_module(module)
    except ImportError:
        return [f"{subject} {explanation(module)}"]
    return []
