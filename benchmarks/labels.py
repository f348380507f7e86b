"""The text for a row's figures, peer and ratio, which is the same in the terminal, the manual and the README."""

from __future__ import annotations

from benchmarks.harness import FULL, Row
from benchmarks.peers import CENTRIFUGO, DURABLE_STREAMS, NATS, NATS_SYNCED, REDIS, VALKEY, VALKEY_SYNCED
from benchmarks.site_load import SOCKUDO
from benchmarks.tables import number

DURABLE_REDIS = "Redis (1 server, synced to disk)"
STEAL_MARK = "†"
STEAL_NOTE = (
    f"{STEAL_MARK} Other tenants of the host took more than {FULL.steal_max:g} % of the CPU time (*steal*) during a "
    "sample of this figure, so the comparison is unreliable."
)
# The peers' short names, expanded for readers who need to know what an acknowledgement of that peer promises.
_PEERS = {
    SOCKUDO: "Sockudo (3 servers, stores nothing)",
    CENTRIFUGO: "Centrifugo (memory only)",
    DURABLE_STREAMS: "durable-streams (1 server, synced to disk)",
    NATS: "NATS JetStream (3 servers, not synced)",
    NATS_SYNCED: "NATS JetStream (3 servers, synced to disk)",
    REDIS: "Redis (1 server, memory only)",
    VALKEY: "Valkey (1 server, memory only)",
    VALKEY_SYNCED: "Valkey (3 servers, synced to disk)",
}


def peer(row: Row) -> str:
    return _PEERS.get(row.peer_name, row.peer_name)


def our_figure(row: Row) -> str:
    return figure(row.ours, row.unit, row.steal_ours)


def peer_figure(row: Row) -> str:
    return figure(row.peer, row.unit, row.steal_peer) if row.peer_name else ""


def figure(value: float | None, unit: str, steal: float | None) -> str:
    if value is None:
        return "-"
    return f"{number(value)} {unit}{steal_mark(steal)}"


def steal_mark(steal: float | None) -> str:
    return f" {STEAL_MARK}" if steal is not None and steal > FULL.steal_max else ""


def ratio(row: Row) -> str:
    """Returns the ratio of the two figures as they are printed, so that a reader who divides them gets the same."""
    if row.ours is None or row.peer is None:
        return ""
    value = row.ratio_of(*(float(number(each).replace(",", "")) for each in (row.ours, row.peer)))
    if value is None:
        return ""
    return f"{value:.2f}x" if value >= 0.1 else f"{value:#.2g}x"


def details(row: Row) -> str:
    return "; ".join(f"{name}: {_detail(value)}" for name, value in row.details.items())


def _detail(value: object) -> str:
    values = value if isinstance(value, list) else [value]
    return ", ".join(number(item) if isinstance(item, int | float | None) else str(item) for item in values)
