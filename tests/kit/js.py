"""Lets a test's scripts import the package for JavaScript, beside the libraries of tests/clients/node."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src/riverbus/js"
MODULES = ROOT / ".venv-clients/node/node_modules"
CHAT = ROOT / "examples/chat"
CHAT_MODULES = ROOT / ".venv-clients/chat/node_modules"
NODE = "node"


def install_scripts(source: Path = ROOT / "tests/clients/node", installed: Path = MODULES.parent) -> None:
    """Copies a folder's scripts beside npm's libraries, because Node.js looks for modules where a file is.

    Each is replaced in one step, since another worker's test may be reading it.
    """
    for script in source.glob("*.mjs"):
        draft = installed / f"{script.name}.{os.getpid()}"
        shutil.copy(script, draft)
        draft.replace(installed / script.name)


def link_modules(project: Path, modules: Path = MODULES) -> None:
    """Makes the project's node_modules. The package is copied, because Node.js resolves imports from the real path."""
    shutil.copytree(PACKAGE, project / "node_modules/riverbus")
    for library in modules.glob("*"):
        (project / "node_modules" / library.name).symlink_to(library)
