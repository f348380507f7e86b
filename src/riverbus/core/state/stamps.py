"""A stamp is the version of everything under a name. A script's writes count only if its stamps are still current.

Unlike the version that WATCH compares, it covers a channel without a key, and other names never change it. It matches
by prefix. Its end covers the groups and settings of a stream, and a script that used neither leaves it out.
"""

from __future__ import annotations

from struct import Struct

from riverbus.core.state.channels.store import Store
from riverbus.core.state.channels.tombstones import unpack
from riverbus.core.state.keys.key import Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace

_pack = Struct("<6Q").pack
_IS_APART = 1 << 63
WITHOUT_GROUPS = slice(-8)
ALWAYS = b""
NEVER = b"\xff" * 16


def stamp_of(space: Keyspace, name: bytes, now_ms: int) -> bytes:
    key, store = space.see(name, now_ms), space.store
    version = 0 if key is None else key.version + 1
    if not store.may_have_apart or (log_name := store.log_name(name)) == name:
        return _stamp(store, name, key, version)
    stamp = _stamp(store, log_name, key, version | _IS_APART)
    # Without the rule, a script that deletes the stream goes on with the channel.
    return stamp if store.keeps_apart(name) else _stamp(store, name, None, version) + stamp


def _stamp(store: Store, name: bytes, key: Key | None, version: int) -> bytes:
    channel = store.get(name)
    if channel is None:
        return _pack(version, *unpack(store.tombstones.get(name) or 0), 0, 0, 0)
    if type(key) is StreamKey:
        revision = max(key.version, key.revision)
        return _pack(version, channel.last_ms, channel.last_seq, channel.length, channel.added, revision)
    return _pack(version, channel.last_ms, channel.last_seq, 0, 0, 0)
