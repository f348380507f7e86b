"""Reads and writes the values of a configuration: addresses, and the sizes and durations of riverbus/units.py.

The text of each ValueError is for the operator who wrote the value.
"""

from __future__ import annotations

import ipaddress
import os
from typing import NamedTuple, TypeAlias

from riverbus.quoting import echoed
from riverbus.runtime.config.lists import parse_list
from riverbus.units import format_bytes as format_bytes
from riverbus.units import format_duration as format_duration
from riverbus.units import parse_bytes as parse_bytes
from riverbus.units import parse_duration as parse_duration

Network: TypeAlias = ipaddress.IPv4Network | ipaddress.IPv6Network
EVERYWHERE = "::"  # as the host of a listener: all addresses of IPv6 and of IPv4
_BALANCER = "(balancer)"  # no host has this name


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


class Balanced(Address):
    """A loopback address behind a balancer. A network reaches it, so no check that trusts loopback may trust it."""

    __slots__ = ()

    @property
    def is_loopback(self) -> bool:
        return False


def as_reached(listen: Address) -> Address:
    """Turns a `Balanced` address into a plain one that is not loopback, and returns any other as it is.

    An edge sends the result to homes of any release.
    """
    return Address(_BALANCER, listen.port) if isinstance(listen, Balanced) else listen


def reached_text(section: str, listen: Address) -> str:
    """Why a network reaches this section's port."""
    if as_reached(listen).host == _BALANCER:
        return f"{section}.proxy_protocol: port {listen.port} can be reached from a network, through its balancer"
    return f"{section}.listen: {listen} can be reached from a network"


def ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Reads an IP address, or returns None. An IPv4 address that an IPv6 socket shows is returned as IPv4."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def client_network(network: Network) -> Network:
    """Writes a network as `ip_address` writes its members. Raises ValueError if it has no client."""
    if (mapped := getattr(network.network_address, "ipv4_mapped", None)) is not None:
        network = ipaddress.IPv4Network((mapped, network.prefixlen - (ipaddress.IPV6LENGTH - ipaddress.IPV4LENGTH)))
    if network.num_addresses == 1 and network.network_address.is_unspecified:
        raise ValueError(f"no connection comes from {network.network_address}: write a network, such as 10.0.0.0/24")
    return network


def cannot_listen(address: Address, error: OSError) -> OSError:
    """The error of a bind, with the address."""
    return OSError(error.errno, f"cannot listen on {address}: {words_of(error)}")


def words_of(error: OSError) -> str:
    """An error's text, without the address. uvloop's text may be empty; an unknown name has a negative number."""
    if error.errno is None or error.errno < 0:
        return error.strerror or str(error)
    return os.strerror(error.errno) if error.errno else str(error)


def parse_address(text: str) -> Address:
    """Parses an address such as `127.0.0.1:6380`, `[::1]:6380` or `host:6380`. Raises ValueError."""
    host, colon, port = text.strip().rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        colon = ""  # an IPv6 address without brackets
    if not colon or not host or not port.isascii() or not port.isdigit() or int(port) > 65_535:
        raise ValueError(f"must be HOST:PORT, got {echoed(text)}")
    return Address(host, int(port))


def parse_addresses(text: str) -> tuple[Address, ...]:
    return tuple(map(parse_address, parse_list(text)))


def parse_cluster(text: str) -> dict[int, str]:
    """Parses `1=10.0.0.1:7380,2=10.0.0.2:7380` into the peer address of each node id. Raises ValueError."""
    members: dict[int, str] = {}
    for part in parse_list(text):
        node, equals, address = part.partition("=")
        if not equals or not node.strip().isdigit():
            raise ValueError(f"each node must be ID=HOST:PORT, got {echoed(part)}")
        if int(node) in members:
            raise ValueError(f"node ids must be unique, got {int(node)} twice")
        members[int(node)] = address.strip()
    return members
