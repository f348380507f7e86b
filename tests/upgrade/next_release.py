"""`python -m tests.upgrade.next_release serve ...`: a node of the next release, which knows one level more."""

from __future__ import annotations

from importlib import metadata

from riverbus.core.model import levels

RELEASE = "0.99.0"

if __name__ == "__main__":
    levels.LEVEL_MIN, levels.LEVEL = levels.LEVEL, levels.LEVEL + 1
    levels.RELEASES[levels.LEVEL] = RELEASE
    levels.OURS = levels.Levels(levels.LEVEL_MIN, levels.LEVEL)
    metadata.version = lambda distribution_name: RELEASE
    from riverbus.cli.main import main  # what it imports reads the levels

    main()
