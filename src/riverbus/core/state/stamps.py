"""A stamp is the version of everything under a name. A script's writes count only if its stamps are still current.

Unlike the version that WATCH compares, it covers a channel without a key, and other names never change it. It matches
by prefix. Its end covers the groups and settings of a stream, and a script that used neither leaves it out.
"""

from __future__ import annotations

from struct import Struct

from riverbus.core.state.channels.tombstones import unpack
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace

_pack = Struct("<6Q").pack
WITHOUT_GROUPS = slice(-8)
ALWAYS = b""
NEVER = b"\xff" * 16


def stamp_of(space: Keyspace, name: bytes, now_ms: int) -> bytes:
    key, channel = space.see(name, now_ms), space.store.get(name)
    version = 0 if key is None else key.version + 1
    if channel is None:
        return _pack(version, *unpack(space.store.tombstones.get(name) or 0), 0, 0, 0)
    if type(key) is StreamKey:
        revision = max(key.version, key.revision)
        return _pack(version, channel.last_ms, channel.last_seq, channel.length, channel.added, revision)
    return _pack(version, channel.last_ms, channel.last_seq, 0, 0, 0)
