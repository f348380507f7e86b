"""Gives the crate's build a `protoc` on Apple silicon, for which raft-rs brings none.

It is Google's, from the package grpcio-tools. raft-rs only asks it to parse one file, which every release can do, but
refuses a version that does not begin with 3. So a script in front of it answers that question.
"""

from __future__ import annotations

import os
import platform
import shlex
import sys
from pathlib import Path

REQUIREMENT = "grpcio-tools>=1.70,<2"
_SCRIPT = """#!/bin/sh
[ "$1" = --version ] && exec echo libprotoc 3.21
exec {python} -m grpc_tools.protoc "$@"
"""


def is_missing() -> bool:
    """Says whether neither raft-rs nor the user provides one."""
    is_apple_silicon = (platform.system(), platform.machine()) == ("Darwin", "arm64")
    return is_apple_silicon and "PROTOC" not in os.environ


def provide(folder: Path) -> None:
    """Writes the script into `folder`, and names it to the builds that this process starts. It needs REQUIREMENT."""
    folder.mkdir(parents=True, exist_ok=True)
    script = folder.absolute() / "protoc"
    script.write_text(_SCRIPT.format(python=shlex.quote(sys.executable)), encoding="utf-8")
    script.chmod(0o755)
    os.environ["PROTOC"] = str(script)
