"""The entries that give the replicated tables rows of two apps, from level 16 on.

Idempotency keys, producers and lapsed cursors then have their app's ID in a snapshot. The first rows are older than
their tenants, so that `TenantsChange` has to charge them to their new owners.
"""

from riverbus.commands import (
    DurableOpen,
    DurableTarget,
    Hook,
    PresenceMember,
    PresenceUpdate,
    PublishOnce,
    PublishRun,
    QueueHooks,
    Tenant,
    TenantsChange,
    WebClientLeft,
)
from riverbus.messages import PUBLISH

ENTRIES = (
    PresenceUpdate(16, (PresenceMember(b"tables:a:presence-room", b"ann"),)),
    WebClientLeft(b"tables:b:tab", b"16.1", (1,)),
    QueueHooks((Hook("channel_occupied", b"tables:a:room"), Hook("channel_occupied", b"tables:b:room"))),
    TenantsChange((Tenant("tables-a", (b"tables:a:",)), Tenant("tables-b", (b"tables:b:",)))),
    PublishOnce(b"tables:a:news", PUBLISH, b"keyed", b"key"),
    PublishRun(b"tables:b:news", b"producer of b", 0, (b"first", b"second")),
    DurableOpen(b"default", b"tables", 1, 0, (DurableTarget("channel", b"tables:a:news"),)),  # it lapses at once
    DurableOpen(b"default", b"tables", 2, 0, (DurableTarget("channel", b"tables:a:news"),)),
)
