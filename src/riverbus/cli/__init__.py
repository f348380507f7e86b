"""The command line: `riverbus COMMAND`, one file a subject; main.py joins them, output.py says how they speak."""

from __future__ import annotations

import sys

from riverbus.client.installation import NATIVE, remedy


def run() -> None:
    """Runs the `riverbus` command. If the installation or Python itself is incomplete, it says what is missing."""
    try:
        _run()
    except ImportError as error:
        from riverbus.runtime.config import interpreter

        if error.name not in interpreter.OPTIONAL_MODULES:
            raise
        sys.exit(f"riverbus: this command {interpreter.explanation(error.name)}")


def _run() -> None:
    try:
        from riverbus.cli.main import main
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.startswith("riverbus") or missing.name in sys.stdlib_module_names:
            raise
        sys.exit(
            f"riverbus: there is no {missing.name}: only the Python client is installed. "
            f"Commands need the extra `server`. {remedy()}"
        )
    try:
        main()
    except ModuleNotFoundError as missing:  # commands import the native module only when they run
        if missing.name != NATIVE:
            raise
        sys.exit(f"riverbus: this command uses the code of a node. {remedy()}")
