"""Checks the nodes' names, and gives each node an id and ports. No name is resolved: the machines need not exist yet.

The text of each ValueError is for the operator.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from riverbus.limits import NODES_MAX
from riverbus.runtime.config.units import Address, ip_address

USUAL_PORTS = {"resp": 6380, "http": 6001, "admin": 9601, "peer": 7380}  # by section of the configuration
_LABEL = re.compile(r"(?!-)[a-z0-9-]{1,63}(?<!-)")
_NUMBER = re.compile(r"\d+|0x[0-9a-f]*")  # resolvers read a name that ends in one as an IPv4 address
_NAME_LENGTH_MAX = 253


class Member(msgspec.Struct, frozen=True):
    id: int
    host: str
    listen: str
    ports: dict[str, int]

    def address(self, section: str) -> Address:
        return Address(self.host, self.ports[section])

    @property
    def folder(self) -> str:
        return f"node-{self.id}"

    @property
    def is_local(self) -> bool:
        return _machine(self.host) == "localhost"


class Layout(msgspec.Struct):
    """All nodes that were ever written, and the options that later ones inherit."""

    members: list[Member] = []
    names: list[str] = []  # in every certificate
    listen: str | None = None
    base_port: int | None = None

    def update(self, names: Sequence[str], listen: str | None, base_port: int | None) -> None:
        self.names = list(dict.fromkeys([*self.names, *map(_certificate_name, names)]))
        self.base_port = base_port or self.base_port
        if listen is not None:
            if (address := ip_address(_without_brackets(listen))) is None:
                raise ValueError(f"--listen: {listen!r} is not an IP address, such as 0.0.0.0 or ::")
            self.listen = str(address)

    def add(self, hosts: Sequence[str]) -> list[Member]:
        if len(hosts) > NODES_MAX:
            raise ValueError(f"a cluster has at most {NODES_MAX} nodes")
        before = len(self.members)
        for host in map(parse_host, hosts):
            listen = self.listen or _default_listen(host)
            self.members.append(Member(len(self.members) + 1, host, listen, self._free_ports(host)))
        by_reach = {member.is_local: member.host for member in self.members}
        if len(by_reach) > 1:
            raise ValueError(f"{by_reach[False]} can't reach a node at {by_reach[True]}: use its name on the network")
        return self.members[before:]

    def _free_ports(self, host: str) -> dict[str, int]:
        if self.base_port is None:
            neighbours = sum(_machine(member.host) == _machine(host) for member in self.members)
            return {section: port + neighbours for section, port in USUAL_PORTS.items()}
        taken = {port for member in self.members for port in member.ports.values()}
        free = (port for port in range(self.base_port, 65_536) if port not in taken)
        ports = dict(zip(USUAL_PORTS, free, strict=False))
        if len(ports) < len(USUAL_PORTS):
            raise ValueError(f"--base-port {self.base_port}: is too high, since each node needs four ports")
        return ports


def parse_host(text: str) -> str:
    """A host name or an IP address, in the form that certificates need."""
    if (address := ip_address(_without_brackets(text))) is not None:
        if address.is_unspecified or address.is_multicast:
            raise ValueError(f"{text!r} is not the address of one machine")
        if "%" in text:
            raise ValueError(f"{text!r} has a zone, which a certificate can't name")
        return str(address)
    if not text.isascii():
        raise ValueError(f"{text!r} is not ASCII: write an international name in its xn-- form")
    if re.fullmatch(r"(\[.*\]|[^:]+):\d+|.*[/=@].*", text):
        raise ValueError(f"{text!r} is more than a host: give only its name or address; --base-port sets the ports")
    name = text.lower().removesuffix(".")
    labels = name.split(".")
    if ":" in name or _NUMBER.fullmatch(labels[-1]):
        raise ValueError(f"{text!r} is not a valid IP address")
    if len(name) > _NAME_LENGTH_MAX or not all(map(_LABEL.fullmatch, labels)):
        raise ValueError(
            f"{text!r} is not a host name: use up to 63 letters, digits and inner hyphens between dots, "
            f"and {_NAME_LENGTH_MAX} in all"
        )
    return name


def _certificate_name(text: str) -> str:
    if not text.startswith("*."):
        return parse_host(text)
    domain = parse_host(text.removeprefix("*."))
    if ip_address(domain) or "." not in domain:
        raise ValueError(f"{text!r} is not a wildcard such as *.example.com")
    return f"*.{domain}"


def _without_brackets(text: str) -> str:
    return text[1:-1] if text.startswith("[") and text.endswith("]") else text


def _machine(host: str) -> str:
    return "localhost" if Address(host, 0).is_loopback or host.endswith(".localhost") else host


def _default_listen(host: str) -> str:
    """Never a name: many systems resolve their own to 127.0.1.1, where no other machine could connect."""
    if ip_address(host):
        return host
    return "127.0.0.1" if _machine(host) == "localhost" else "0.0.0.0"
