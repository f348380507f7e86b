"""Applies the upstream node's feed of messages, user changes and settings to a gateway's sessions."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from riverbus._native import BadMessage
from riverbus.core.access.replicated import DEFAULT, AclState
from riverbus.core.access.rules import User
from riverbus.core.feeds.cursor import before
from riverbus.core.gateway.fetches import Rooms
from riverbus.core.gateway.history import RemoteHistory
from riverbus.core.model.counters import EPHEMERAL_UNREAD, EVENTS_UNREAD
from riverbus.core.sessions.registry import Registry
from riverbus.messages import MessageId
from riverbus.messages.feed import Ephemeral, Fed, FedRun, Passed, Position, Skipped, UsersChanged, View, Withheld


class Follower:
    """Hands messages to the subscribers, and knows how far the feed has come in each shard's log."""

    def __init__(self, registry: Registry, history: RemoteHistory, rooms: Rooms) -> None:
        self._registry = registry
        self._history = history
        self._rooms = rooms
        self.positions: dict[int, Position] = {}  # by shard; empty until the first home has sent them
        # By shard and channel: the last run, at least where it is not older than the position's millisecond.
        self._last_runs: dict[int, dict[bytes, FedRun]] = {}
        history.on_last_id = self._on_last_id

    def on_fed(self, fed: Fed) -> None:
        self._last_runs.setdefault(fed.shard, {}).update({run[0]: run for run in fed.runs})
        if (journal := self._registry.journal).is_on:
            journal.add_fed(fed.shard, fed.runs)
        if self._history.known:
            self._history.on_runs(fed.runs)
        self._registry.fanout.deliver_listed(fed.runs)

    def on_withheld(self, withheld: Withheld) -> None:
        """Sends subscribers to the history for messages that the home has left out of the feed."""
        for channel, first, last in withheld.runs:
            self._on_last_id(channel, last)
            self._history.on_withheld(channel, last)
            self._registry.on_missed({channel: first.previous()})

    def on_passed(self, passed: Passed) -> None:
        """Notes the last ids of channels at the feed's position, from which subscribers catch up after a skip."""
        last_runs = self._last_runs.setdefault(passed.shard, {})
        last_runs.update({name: (name, 0, last_id, [b""]) for name, last_id in passed.last_ids})

    def _on_last_id(self, channel: bytes, last_id: MessageId) -> None:
        """Notes a channel's last id at the feed's position.

        `Passed` lacks what is older than the home's ring. A client that resumes by an id may have that already.
        """
        self.on_passed(Passed(self._registry.backend.shard_of(channel), [(channel, last_id)]))

    def on_ephemeral(self, record: Ephemeral) -> None:
        unread = EVENTS_UNREAD if record.is_event else EPHEMERAL_UNREAD
        self._registry.fanout.deliver_now(record.channel, record.kind, record.payloads, unread)

    def on_skipped(self, skipped: Skipped) -> None:
        """Makes subscribers read from history what the feed has left out, as after a snapshot at a node."""
        shard, registry = skipped.position.shard, self._registry
        known, last_runs = before(self.positions[shard]), self._last_runs.pop(shard, {})
        self.positions[shard] = skipped.position
        self._history.on_skipped(shard)
        self._rooms.on_skipped(shard)
        if skipped.forgotten_until > known:
            registry.on_channels_forgotten(shard, known, skipped.forgotten_until)
        missed = {name: max(known, _last_id(last_runs.get(name), known)) for name, _ in skipped.last_ids}
        self.on_passed(Passed(shard, skipped.last_ids))  # another skip must not go back behind these
        registry.on_state_replaced(shard, missed)

    def on_tick(self) -> None:
        for shard, runs in self._last_runs.items():
            if runs and shard in self.positions:
                time_ms = self.positions[shard].time_ms
                self._last_runs[shard] = {name: run for name, run in runs.items() if run[2][0] >= time_ms}


def _last_id(run: FedRun | None, default: MessageId) -> MessageId:
    return default if run is None else run[2].plus(len(run[3]) - 1)


class HomeAccess:
    """A gateway's `Access`: its home's users and settings. It knows no passwords, because logins are forwarded."""

    def __init__(self, categories: Mapping[str, frozenset[str]], random_bytes: Callable[[int], bytes]) -> None:
        self._categories = categories
        self._random_bytes = random_bytes
        self._users = {DEFAULT: User(DEFAULT)}  # nobody may do anything until a home says so
        self._encoded = b""  # of all users, unless single ones have changed since
        self._config: dict[str, str] = {}

    def follow(self, view: View, registry: Registry) -> None:
        self._config = view.config
        self.change(UsersChanged(view.users, [], is_whole=True), registry)

    def change(self, change: UsersChanged, registry: Registry) -> None:
        """Applies the home's change of users.

        Sessions follow at once, before the next record brings messages. Raises BadMessage.
        """
        if change.is_whole and change.users == self._encoded:
            return
        state = AclState()
        try:
            state.restore(change.users)
        except ValueError as error:
            raise BadMessage(str(error)) from error
        if change.is_whole:
            self._users, self._encoded = state.users, change.users
            registry.renew_rights()
            return
        self._encoded = b""
        self._users.update(state.users)
        for name in change.deleted:
            self._users.pop(name, None)
        for name in (*state.users, *change.deleted):
            registry.on_user_changed(name, self._users.get(name))

    def users(self) -> Mapping[str, User]:
        return self._users

    def categories(self) -> Mapping[str, frozenset[str]]:
        return self._categories

    def check_password(
        self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]
    ) -> None:
        done(False)

    def random_bytes(self, count: int) -> bytes:
        return self._random_bytes(count)

    def config(self) -> Mapping[str, str]:
        return self._config
