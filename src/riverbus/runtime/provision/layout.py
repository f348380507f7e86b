"""Checks the names of nodes and edges, and gives each an id and ports. No name is resolved: it need not exist yet.

The text of each ValueError is for the operator.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence

import msgspec

from riverbus.limits import NODES_MAX
from riverbus.quoting import echoed
from riverbus.runtime.config.units import Address, ip_address

USUAL_PORTS = {"resp": 6380, "http": 6001, "admin": 9601, "peer": 7380}  # by section of the configuration
GATEWAY_PORT = 7480  # of a node, once the cluster has edges
_EDGE_SECTIONS = ("resp", "http", "admin")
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
    def kind(self) -> str:
        return "node" if "peer" in self.ports else "edge"

    @property
    def folder(self) -> str:
        return f"{self.kind}-{self.id}"

    @property
    def is_local(self) -> bool:
        return _machine(self.host) == "localhost"


class Layout(msgspec.Struct):
    """All nodes and edges that were ever written, and the options that later ones inherit."""

    members: list[Member] = []
    names: list[str] = []  # in every certificate
    listen: str | None = None
    base_port: int | None = None
    edges: list[Member] = []

    def update(self, names: Sequence[str], listen: str | None, base_port: int | None) -> None:
        self.names = list(dict.fromkeys([*self.names, *map(_certificate_name, names)]))
        self.base_port = base_port or self.base_port
        if listen is not None:
            if (address := ip_address(_without_brackets(listen))) is None:
                raise ValueError(f"--listen must be an IP address, such as 0.0.0.0 or ::, got {echoed(listen)}")
            self.listen = str(address)

    def add(self, hosts: Sequence[str]) -> list[Member]:
        if len(hosts) > NODES_MAX:
            raise ValueError(f"a cluster must have at most {NODES_MAX} nodes, got {len(hosts)}")
        before = len(self.members)
        self._assign_ports(self.members, hosts, list(USUAL_PORTS))
        by_reach = {member.is_local: member.host for member in self.members}
        if len(by_reach) > 1:
            raise ValueError(f"{by_reach[False]} can't reach a node at {by_reach[True]}: use its name on the network")
        return self.members[before:]

    def add_edges(self, hosts: Sequence[str]) -> list[Member]:
        """Adds an edge for each host, and returns the new edges.

        Call it after `add`, also without hosts: if there are edges, it gives every node a port for them.
        """
        before = len(self.edges)
        self._assign_ports(self.edges, hosts, _EDGE_SECTIONS)
        for edge in self.edges[before:]:
            if self.members[0].is_local and not edge.is_local:
                raise ValueError(
                    f"{edge.host} can't reach a node at {self.members[0].host}: "
                    "the nodes must have names on the network"
                )
        for member in self.members if self.edges else ():
            if "gateway" not in member.ports:
                usual = GATEWAY_PORT + member.ports["peer"] - USUAL_PORTS["peer"]
                member.ports.update({"gateway": usual} if self.base_port is None else self._next_ports(["gateway"]))
        return self.edges[before:]

    def _assign_ports(self, group: list[Member], hosts: Sequence[str], sections: Sequence[str]) -> None:
        for host in map(parse_host, hosts):
            neighbours = sum(_machine(each.host) == _machine(host) for each in (*self.members, *self.edges))
            usual = {section: USUAL_PORTS[section] + neighbours for section in sections}
            ports = usual if self.base_port is None else self._next_ports(sections)
            group.append(Member(len(group) + 1, host, self.listen or _default_listen(host), ports))

    def _next_ports(self, sections: Sequence[str]) -> dict[str, int]:
        assert self.base_port is not None
        taken = {port for each in (*self.members, *self.edges) for port in each.ports.values()}
        free = (port for port in range(self.base_port, 65_536) if port not in taken)
        ports = dict(zip(sections, free, strict=False))
        if len(ports) < len(sections):
            raise ValueError(
                f"--base-port must leave room for four or five ports a node below 65536, got {self.base_port}"
            )
        return ports


def parse_host(text: str) -> str:
    """A host name or an IP address, in the form that certificates need."""
    if (address := ip_address(_without_brackets(text))) is not None:
        if address.is_unspecified or address.is_multicast:
            raise ValueError(f"a host must be the address of one machine, got {echoed(text)}")
        if "%" in text:
            raise ValueError(f"a host must have no zone (%), which a certificate can't name, got {echoed(text)}")
        return str(address)
    if not text.isascii():
        raise ValueError(f"{text!r} is not ASCII: write an international name in its xn-- form")
    if re.fullmatch(r"(\[.*\]|[^:]+):\d+|.*[/=@].*", text):
        raise ValueError(f"a host must be only a name or an address (--base-port sets the ports), got {echoed(text)}")
    name = text.lower().removesuffix(".")
    labels = name.split(".")
    if ":" in name or _NUMBER.fullmatch(labels[-1]):
        raise ValueError(f"a host must be a name or a valid IP address, got {echoed(text)}")
    if len(name) > _NAME_LENGTH_MAX or not all(map(_LABEL.fullmatch, labels)):
        raise ValueError(
            f"{text!r} is not a host name: use up to 63 letters, digits and inner hyphens between dots, "
            f"and {_NAME_LENGTH_MAX} in all"
        )
    return name


def parse_proxy(text: str) -> str:
    """Returns the IP address or network of a proxy, in the form of `http.proxies`."""
    try:
        return str(ipaddress.ip_network(_without_brackets(text)))
    except ValueError:
        raise ValueError(
            f"--proxy must be an IP address or a network, such as 10.0.0.4 or 10.0.0.0/24, got {echoed(text)}"
        ) from None


def _certificate_name(text: str) -> str:
    if not text.startswith("*."):
        return parse_host(text)
    domain = parse_host(text.removeprefix("*."))
    if ip_address(domain) or "." not in domain:
        raise ValueError(f"a wildcard must be like *.example.com, got {echoed(text)}")
    return f"*.{domain}"


def _without_brackets(text: str) -> str:
    return text[1:-1] if text.startswith("[") and text.endswith("]") else text


def _machine(host: str) -> str:
    return "localhost" if Address(host, 0).is_loopback or host.endswith(".localhost") else host


def _default_listen(host: str) -> str:
    """Returns the IP address at which a node or an edge on this host listens by default.

    It is never a name: many systems resolve their own to 127.0.1.1, where no other machine could connect.
    """
    if ip_address(host):
        return host
    return "127.0.0.1" if _machine(host) == "localhost" else "0.0.0.0"
