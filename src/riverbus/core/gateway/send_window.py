"""Flow control for the commands that a gateway forwards to its upstream node (forwarding.py)."""

from __future__ import annotations

from collections import OrderedDict

from riverbus import limits
from riverbus.core.sessions.session import Session

_COUNTED_TICKS = 20  # far above the time that the home needs for a full window


class SendWindow:
    """Bounds the bytes of forwarded commands that are under way, so that neither link nor home is flooded.

    A large batch waits in its session until there is room, in order of arrival. Its socket is not read meanwhile. A
    small batch always passes, as a connection has only one at a time. A batch that takes long stops counting: it may be
    blocked, or its client may not read.
    """

    def __init__(self) -> None:
        self.waiting: OrderedDict[int, Session] = OrderedDict()  # by client
        self._sent: dict[int, tuple[int, int]] = {}  # by client: the size and the tick of its batch
        self._bytes = self._ticks = 0

    def admits(self, session: Session, size: int) -> bool:
        """True if a batch of this size may be sent now, and then counts it. If not, the session is queued."""
        if size < limits.CLIENT_MEMORY_SMALL_BYTES:
            return True
        is_full = self._bytes >= limits.GATEWAY_FORWARDED_BYTES
        is_next = next(iter(self.waiting), session.id) == session.id
        if is_full or not is_next:
            self.waiting[session.id] = session
            return False
        self.waiting.pop(session.id, None)
        self._sent[session.id] = size, self._ticks
        self._bytes += size
        return True

    def let_in(self) -> None:
        """Resumes waiting sessions in order, while there is room. Call it at the end of a turn."""
        while self.waiting and self._bytes < limits.GATEWAY_FORWARDED_BYTES:
            client, session = next(iter(self.waiting.items()))
            session.go_on()
            self.waiting.pop(client, None)

    def on_settled(self, client: int) -> None:
        """Frees the bytes that a client's forwarded batch took in the send window."""
        size, _ = self._sent.pop(client, (0, 0))
        self._bytes -= size

    def on_tick(self) -> None:
        """Frees the send window's bytes of batches long unanswered. Call it only while the link is not congested."""
        self._ticks += 1
        slow = [client for client, (_, tick) in self._sent.items() if self._ticks - tick > _COUNTED_TICKS]
        for client in slow:
            self.on_settled(client)

    def clear(self) -> None:
        """Frees the whole send window, because the home that had the forwarded batches is lost."""
        self._sent.clear()
        self._bytes = 0
