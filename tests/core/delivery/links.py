"""Links to other nodes that keep what is sent, for tests of parts that send messages."""

from __future__ import annotations

from riverbus.messages.peer import PeerMessage


class FakeLinks:
    """Links to the nodes `up`. Keeps what is sent; a test says how many bytes wait for a node."""

    def __init__(self, *up: int) -> None:
        self.up = set(up)
        self.backlogs: dict[int, int] = {}
        self.sent: list[tuple[int, PeerMessage]] = []

    def send(self, peer: int, message: PeerMessage) -> None:
        self.sent.append((peer, message))

    def flush(self) -> None:
        return None

    def is_up(self, peer: int) -> bool:
        return peer in self.up

    def backlog_bytes(self, peer: int) -> int:
        return self.backlogs.get(peer, 0)
