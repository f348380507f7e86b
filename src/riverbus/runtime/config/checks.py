"""Checks a configuration as a whole: for values that contradict each other, and for ports open to strangers."""

from __future__ import annotations

from riverbus.runtime.config import apps
from riverbus.runtime.config.sections import Config
from riverbus.runtime.config.units import Address


def contradictions(config: Config) -> list[str]:
    node = config.node
    problems = []
    if node.cluster and node.id not in node.cluster and not node.join:
        problems.append(f"node.cluster: node {node.id} is missing, which is this node by node.id; or set node.join")
    if node.join and node.secret_file is None:
        problems.append("node.join: needs node.secret_file (--secret-file), the secret of that cluster")
    if node.join and config.peer.advertise is None and config.peer_listen.is_everywhere and not node.cluster:
        problems.append(
            f"peer.advertise: say where the others reach this node: {config.peer_listen} is no address for them"
        )
    addresses: dict[Address, int] = {}
    for member, address in node.cluster.items():
        if address.port and (first := addresses.setdefault(address, member)) != member:
            problems.append(f"node.cluster: nodes {first} and {member} have the same address, {address}")
    problems += _incomplete_tls(config)
    if config.gateway.listen is not None and config.gateway.secret_file is None:
        problems.append("gateway.listen: needs gateway.secret_file, a secret for edges that is not the cluster's")
    if config.peer.tls.is_on and config.peer.tls.ca is None:
        problems.append("peer.tls: needs ca, so that nodes can check each other's certificates")
    names = [user.name for user in config.user]
    problems += [f"user: {name!r} appears twice" for name in sorted({n for n in names if names.count(n) > 1})]
    ids = [app.id for app in apps.apps_of(config.app)]
    problems += [
        f"channel.{number}.app: there is no app {channel.app!r}; there is {', '.join(map(repr, ids))}"
        for number, channel in enumerate(config.channel)
        if channel.app and channel.app not in ids
    ]
    return [*problems, *apps.contradictions(config.app)]


def _incomplete_tls(config: Config) -> list[str]:
    problems = []
    for name, tls in config.tls_sections.items():
        if (tls.cert is None) != (tls.key is None):
            problems.append(f"{name}: cert and key go together")
        if tls.ca is not None and tls.cert is None:
            problems.append(f"{name}: ca needs cert and key")
    return problems


def exposures(config: Config) -> list[str]:
    """Problems with authentication: a node must not listen on a network without it."""
    problems = client_exposures(config, config.resp.listen, config.tls.asks_for_certificates, config.http.listen)
    problems += _admin_exposures(config)
    if not config.peer_listen.is_loopback and config.node.secret_file is None:
        problems.append(
            f"peer.listen: {config.peer_listen} can be reached from a network: set node.secret_file (--secret-file)"
        )
    gateway = config.gateway
    if gateway.listen is not None and not (gateway.listen.is_loopback or gateway.tls.is_on or gateway.plaintext):
        problems.append(
            f"gateway.listen: {gateway.listen} can be reached from a network: set gateway.tls.cert and key, or "
            "gateway.plaintext if you trust that network"
        )
    return problems


def client_exposures(config: Config, resp: Address, asks_for_certificates: bool, http: Address) -> list[str]:
    """The dangers of serving this configuration's users and apps on these ports, a node's own or an edge's."""
    problems = []
    if not resp.is_loopback and not asks_for_certificates:
        fix = 'or ask clients for certificates (tls.ca, client_certificates = "required")'
        reached = f"resp.listen: {resp} can be reached from a network"
        if not config.user:
            problems.append(f"{reached}: add a [[user]] with a password, {fix}")
        problems += [
            f"{reached}, and user {user.name!r} needs no password: give it one, {fix}"
            for user in config.user
            if user.is_nopass and user.enabled
        ]
    return problems if http.is_loopback else [*problems, *apps.exposures(config.app, http)]


def _admin_exposures(config: Config) -> list[str]:
    if config.admin.listen.is_loopback or config.admin.token is not None:
        return []
    return [f"admin.listen: {config.admin.listen} can be reached from a network: set admin.token"]


def node_problems(config: Config) -> list[str]:
    return [*contradictions(config), *exposures(config)]


def edge_problems(config: Config) -> list[str]:
    """An edge's users and apps are its home's, so the home checks `client_exposures` when the edge logs in."""
    gateway, problems = config.gateway, _incomplete_tls(config)
    if not gateway.homes:
        problems.append("gateway.homes: name the gateway.listen of some nodes (--homes HOST:PORT,...)")
    problems += [
        f"gateway.homes: {home} is no address to connect to"
        for home in gateway.homes
        if home.is_everywhere or not home.port
    ]
    if gateway.secret_file is None:
        problems.append("gateway.secret_file: name a file with a secret that the nodes accept (--secret-file)")
    if gateway.listen is not None:
        problems.append("gateway.listen: only a node takes edges")
    elif (gateway.tls.cert is None) != (gateway.tls.key is None):
        problems.append("gateway.tls: cert and key go together")
    return [*problems, *_admin_exposures(config)]
