"""A connection that shows replies as they are on the wire: a tree of (type byte, value), which loses nothing of RESP.

`Tree` of `:1` is (":", b"1"), of an array ("*", [...]), of a map ("%", [key, value, key, ...]), of a null ("$", None).
"""

from __future__ import annotations

import select
import socket
import ssl
from collections.abc import Sequence
from typing import Any

from riverbus.client.connection import encode_command

Tree = tuple[str, Any]
Words = Sequence[bytes]
_TIMEOUT_S = 30.0
_AGGREGATES = {"*": 1, "%": 2, "~": 1, ">": 1}


class Wire:
    """Raises OSError: ConnectionError if the server closes the connection or breaks the protocol, TimeoutError."""

    def __init__(
        self,
        port: int,
        host: str = "127.0.0.1",
        tls: ssl.SSLContext | None = None,
        timeout_s: float = _TIMEOUT_S,
    ) -> None:
        self._socket = socket.create_connection((host, port), timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        self._file = self._socket.makefile("rb")

    def send(self, commands: Sequence[Words]) -> None:
        self.send_bytes(b"".join(encode_command(*words) for words in commands))

    def send_bytes(self, data: bytes) -> None:
        self._socket.sendall(data)

    def ask(self, *words: bytes) -> Tree:
        self.send([words])
        return self.read()

    def read(self) -> Tree:
        line = self._file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError(f"the server closed the connection{f' behind {line!r}' if line else ''}")
        kind, rest = chr(line[0]), line[1:-2]
        try:
            if kind in "$=!":
                size = int(rest)
                return kind, None if size < 0 else self._file.read(size + 2)[:-2]
            if kind in _AGGREGATES:
                count = int(rest)
                return kind, None if count < 0 else [self.read() for _ in range(count * _AGGREGATES[kind])]
        except ValueError:
            raise ConnectionError(f"the server broke the protocol: {line!r}") from None
        return kind, rest

    def is_readable(self, within_s: float) -> bool:
        """Does something come? Only while no reply is half read."""
        return bool(select.select([self._socket], [], [], within_s)[0])

    def let_wait(self, timeout_s: float) -> None:
        """From now on, each read waits at most so long."""
        self._socket.settimeout(max(timeout_s, 0.001))

    def close(self) -> None:
        self._file.close()
        self._socket.close()
