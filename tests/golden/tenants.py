"""Apps that share a shard's memory, in `story.py`. Once level 16 is released, never change it."""

from __future__ import annotations

from riverbus.commands import (
    MemoryShare,
    Publish,
    RuleChange,
    SetString,
    Tenant,
    TenantsChange,
    Transaction,
    XAdd,
)
from riverbus.commands.fields import encode_fields
from riverbus.messages import PUBLISH

_ENTRY = encode_fields([b"f", bytes(3000)])


def _publishes(prefix: bytes, count: int) -> Transaction:
    return Transaction((), tuple(Publish(b"%b%d" % (prefix, at), PUBLISH, [b"x" * 200], "id") for at in range(count)))


TENANTS = (
    SetString(b"prod:capped:old", b"it is recounted"),
    XAdd(b"prod:capped:log", _ENTRY),
    TenantsChange(
        (
            Tenant("capped", (b"prod:capped:", b"streams:capped:"), 12_000),
            Tenant("brief", (b"prod:brief:",), history=(1, 60_000, None)),
            Tenant("dropped", (b"prod:dropped:",)),
        )
    ),
    RuleChange(b"prod:*", size=5000),  # it omits the count and the age
    Transaction((), (Publish(b"prod:brief:news", PUBLISH, [b"1", b"2"], "id"),)),
    _publishes(b"prod:capped:", 20),  # its history is trimmed
    *[XAdd(b"streams:capped:log", _ENTRY)] * 3,  # the last is refused
    SetString(b"prod:capped:large", bytes(12_000)),  # refused
    SetString(b"prod:dropped:key", b"1"),
    TenantsChange(dropped=("dropped",)),
    MemoryShare(1),
    SetString(b"prod:brief:key", b"it is within an equal share"),
    MemoryShare(2**30),
)
