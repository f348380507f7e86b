"""The logic of a Riverbus node and of a gateway (a process that serves clients but stores no data).

The core performs no I/O, and receives time and randomness from its caller. The same code therefore runs in production,
where `riverbus.runtime` supplies sockets and disks, and in `riverbus.sim`, which simulates whole clusters
deterministically.

Start with engine.py, which assembles a node. ARCHITECTURE.md describes the subpackages and the path of a write.
"""
