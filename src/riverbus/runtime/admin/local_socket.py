"""The socket in a node's data directory, by which the node's own user operates it without a token."""

from __future__ import annotations

import socket
from contextlib import AbstractContextManager
from pathlib import Path

from riverbus import system

SOCKET_NAME = "admin.sock"


def bind_in(data: Path) -> socket.socket:
    """Make the socket, which only this user can open, in place of one that a killed node has left. Raises OSError."""
    made = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        (data / SOCKET_NAME).unlink(missing_ok=True)
        with named_in(data) as name:
            system.bind_private(made, name)
    except OSError:
        made.close()
        raise
    return made


def connect_in(data: Path, timeout_s: float | None) -> socket.socket:
    """Connects to the admin socket in a node's data directory. Raises OSError."""
    made = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    made.settimeout(timeout_s)
    try:
        with named_in(data) as name:
            made.connect(name)
    except FileNotFoundError, ConnectionRefusedError:
        made.close()
        problem = "no node runs with this data directory: name another one with --data, or nodes with --admin"
        raise OSError(problem) from None
    except PermissionError:
        made.close()
        raise OSError("only the user that runs the node may ask it through its data directory") from None
    except OSError:
        made.close()
        raise
    return made


def named_in(data: Path) -> AbstractContextManager[str]:
    return system.socket_path(data, SOCKET_NAME)
