"""Redis keeps a stream in nodes of some entries. `XTRIM ~` removes whole nodes, and XINFO STREAM counts them.

Here there are no nodes, so their size is computed from the average entry. It is exact for entries of one size.
"""

from __future__ import annotations

from riverbus.core.state.channels.channel import Channel

NODE_ENTRIES = 100  # Redis' stream-node-max-entries
NODE_BYTES = 4096  # Redis' stream-node-max-bytes
_ENTRY_BYTES = 8  # about the bytes that an entry takes in a node, without its fields
_HEAD_BYTES = 30  # about the bytes that the node itself takes


def entries_of_node(channel: Channel, most: int = NODE_ENTRIES) -> int:
    """How many of a stream's entries are one node."""
    if not channel.length:
        return most
    size = channel.retained_bytes // channel.length
    return min(most, 1 + max(0, NODE_BYTES - _HEAD_BYTES - size) // (size + _ENTRY_BYTES))
