"""Keeps shard 0 busy for as long as a test needs, without the CPU time of a huge transaction."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from riverbus.commands import Publish
from riverbus.core.engine import Engine
from riverbus.core.ports.writes import submit_one

_TICKS = 10**6


@contextmanager
def long_entry(engine: Engine) -> Iterator[None]:
    """Submits an entry to shard 0, which this node does not apply until the block ends. The shard counts as busy."""
    host, shard = engine.host, engine.shards[0]
    may_apply = host.may_apply
    with patch.object(host, "may_apply", lambda number: number != 0 and may_apply(number)):
        shard.large_ticks = _TICKS
        submit_one(engine, None, Publish(name_in(engine, 0, "long"), 0, [b"work"]))
        yield
    shard.large_ticks = 0
    host.apply_later(0)


def name_in(engine: Engine, shard: int, stem: str, prefix: bytes = b"") -> bytes:
    """Returns a name that belongs to the shard when it follows the prefix."""
    names = (f"{stem}{number}".encode() for number in range(1000))
    return next(name for name in names if engine.shard_of(prefix + name) == shard)
