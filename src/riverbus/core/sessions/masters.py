"""Presents one node to Redis Sentinel clients as the master, under any master name, and announces failovers.

When the master stops or crashes, `+switch-master` is published for each known master name, as a real Sentinel would do.
The known `names` are those set with CONFIG SET sentinel-masters, plus those that clients have requested at this node.
"""

from __future__ import annotations

from riverbus.core.delivery.fanout import Fanout
from riverbus.core.ports.interfaces import Backend, NodeAddress
from riverbus.core.sessions.settings import NodeSettings
from riverbus.limits import MASTER_NAMES_MAX
from riverbus.messages import PUBLISH


class Masters:
    def __init__(self, backend: Backend, fanout: Fanout, settings: NodeSettings) -> None:
        self._backend = backend
        self._fanout = fanout
        self._settings = settings
        self._asked: dict[bytes, None] = {}
        self._master: NodeAddress | None = None

    @property
    def names(self) -> list[bytes]:
        return list(dict.fromkeys((*map(str.encode, self._settings.masters), *self._asked)))

    def admit(self, name: bytes) -> bool:
        """Remembers a master name that a Sentinel client asks for, so that failovers are announced under it.

        False if there is no room: the client would miss a failover. The oldest name makes room only while nobody
        listens, because a client may have asked once and rely on it.
        """
        if len(self._asked) >= MASTER_NAMES_MAX and name not in self._asked:
            if any(self._fanout.receiving([b"+sdown", b"+switch-master"])):
                return name in self.names
            del self._asked[next(iter(self._asked))]
        self._asked[name] = None
        return True

    def poll(self, master: NodeAddress) -> None:
        """Notifies subscribers if the master has changed. Call it at each tick."""
        before, self._master = self._master, master
        if before is None or before == self._master:
            return
        old, new = (b"%b %d" % (each.host.encode(), each.port) for each in (before, self._master))
        for name in self.names:
            self._fanout.deliver_now(b"+sdown", PUBLISH, [b"master %b %b" % (name, old)])
            self._fanout.deliver_now(b"+switch-master", PUBLISH, [b"%b %b %b" % (name, old, new)])
