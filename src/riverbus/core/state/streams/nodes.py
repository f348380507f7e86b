"""Redis keeps a stream in nodes of some entries. `XTRIM ~` removes whole nodes, and XINFO STREAM counts them.

Here there are no nodes, so their size is computed from the average entry. It is exact for entries of one size.
"""

from __future__ import annotations

from riverbus.core.state.channels.channel import Channel

NODE_ENTRIES = 100  # Redis' stream-node-max-entries
NODE_BYTES = 4096  # Redis' stream-node-max-bytes
_ENTRY_BYTES = 8  # about the bytes that an entry takes in a node, without its fields
_HEAD_BYTES = 30  # about the bytes that the node itself takes


def entries_of_node(channel: Channel | None, most: int = NODE_ENTRIES, first_bytes: int = 0) -> int:
    """How many of a stream's entries are one node. An empty stream is judged by the entry that is about to be added."""
    size = channel.retained_bytes // channel.length if channel is not None and channel.length else first_bytes
    if not size:
        return most
    return min(most, 1 + max(0, NODE_BYTES - _HEAD_BYTES - size) // (size + _ENTRY_BYTES))
