"""What to install when an import fails. A node needs the extra `server`, and the native module that Rust builds."""

from __future__ import annotations

from importlib.util import find_spec

NATIVE = "riverbus._native"


def remedy() -> str:
    """How to turn this installation into one that can run a node."""
    command = "In a clone of Riverbus: pip install '.[server]'"
    if find_spec(NATIVE) is not None:
        return command
    return (
        "Riverbus was installed without its native module, which nodes need. "
        f"To build it, put Rust 1.100+ (https://rustup.rs) in the PATH and install again. {command}"
    )
