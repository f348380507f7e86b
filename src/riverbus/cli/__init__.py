"""The command line: `riverbus COMMAND`, one file a command; main.py joins them, output.py says how they speak."""

from __future__ import annotations

import sys


def run() -> None:
    """The console script. It is there, too, where only the Python client is installed."""
    try:
        from riverbus.cli.main import main
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.startswith("riverbus"):
            raise
        sys.exit(
            f"riverbus: there is no {missing.name}: only the Python client is installed. For nodes and commands, "
            "run in a clone of Riverbus: pip install '.[server]'"
        )
    main()
