"""Reads and writes durations, sizes and addresses of a configuration.

A duration needs a unit ("10m", "1h30m", "250ms"), because some people would take a bare number for seconds and others
for milliseconds. A size is a number of bytes, or has a unit such as "64MiB". The text of each ValueError is for the
operator who wrote the value.
"""

from __future__ import annotations

import ipaddress
import os
import re
from typing import NamedTuple, TypeAlias

Network: TypeAlias = ipaddress.IPv4Network | ipaddress.IPv6Network

_DURATION_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_DURATION = re.compile(r"(?:\d+(?:ms|s|m|h|d))+")
_DURATION_PART = re.compile(r"(\d+)(ms|s|m|h|d)")
_BYTES = {"": 1, "B": 1}
for _power, _letter in enumerate("KMGT", start=1):
    _BYTES[_letter + "iB"] = 1024**_power
    _BYTES[_letter + "B"] = 1000**_power
_BYTES["kB"] = 1000
_SIZE = re.compile(r"(\d+)\s*([A-Za-z]*)")


class Address(NamedTuple):
    """Where to listen or to connect. Port 0 asks the system for a free one."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """True if only this machine can reach it. False for any name except localhost."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    @property
    def is_everywhere(self) -> bool:
        """True for 0.0.0.0 and ::, where a node can listen and nobody can connect to."""
        try:
            return ipaddress.ip_address(self.host).is_unspecified
        except ValueError:
            return False


def ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Reads an IP address, or returns None. An IPv4 address that an IPv6 socket shows is returned as IPv4."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def cannot_listen(address: Address, error: OSError) -> OSError:
    """The error of a bind, with the address."""
    return OSError(error.errno, f"cannot listen on {address}: {words_of(error)}")


def words_of(error: OSError) -> str:
    """An error's text, without the address. uvloop's text may be empty; an unknown name has a negative number."""
    if error.errno is None or error.errno < 0:
        return error.strerror or str(error)
    return os.strerror(error.errno) if error.errno else str(error)


def parse_address(text: str) -> Address:
    """`127.0.0.1:6380`, `[::1]:6380`, `host:6380`."""
    host, colon, port = text.strip().rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        colon = ""  # an IPv6 address without brackets
    if not colon or not host or not port.isascii() or not port.isdigit() or int(port) > 65_535:
        raise ValueError(f"{text!r} is not HOST:PORT")
    return Address(host, int(port))


def parse_cluster(text: str) -> dict[int, str]:
    """`1=10.0.0.1:7380,2=10.0.0.2:7380` -> the peer address of each node id."""
    members: dict[int, str] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        node, equals, address = part.partition("=")
        if not equals or not node.strip().isdigit():
            raise ValueError(f"{part!r} is not ID=HOST:PORT")
        if int(node) in members:
            raise ValueError(f"node {int(node)} appears twice")
        members[int(node)] = address.strip()
    return members


def parse_duration(text: object) -> int:
    """Milliseconds."""
    if not isinstance(text, str) or not _DURATION.fullmatch(text.strip()):
        raise ValueError(f"{text!r} is not a duration: write a number and ms, s, m, h or d, such as 10m")
    return sum(int(count) * _DURATION_MS[unit] for count, unit in _DURATION_PART.findall(text))


def parse_bytes(text: object) -> int:
    if isinstance(text, int) and not isinstance(text, bool):
        return text
    match = _SIZE.fullmatch(text.strip()) if isinstance(text, str) else None
    if match is None or match[2] not in _BYTES:
        raise ValueError(f"{text!r} is not a size: write bytes, or a number and KiB, MiB, GiB, TiB, KB, MB, GB or TB")
    return int(match[1]) * _BYTES[match[2]]


def format_duration(ms: int) -> str:
    """Writes a duration in the largest unit that divides it."""
    for unit in ("d", "h", "m", "s"):
        if ms and ms % _DURATION_MS[unit] == 0:
            return f"{ms // _DURATION_MS[unit]}{unit}"
    return f"{ms}ms"


def format_bytes(size: int) -> str:
    """Writes a size in the largest binary unit that divides it."""
    for unit in ("TiB", "GiB", "MiB", "KiB"):
        if size and size % _BYTES[unit] == 0:
            return f"{size // _BYTES[unit]}{unit}"
    return str(size)
