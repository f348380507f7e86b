"""Applies the upstream node's feed of messages, user changes and settings to a gateway's sessions.

An edge and its clients can outlive a rollback of the cluster's data. The feed then skips, as it does when the edge has
fallen behind. After each skip, the gateway therefore checks that the history still contains its *witness*, the newest
message that it knew in the shard. If the witness is missing, all subscribers that receive IDs have a gap.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from riverbus._native import BadMessage
from riverbus.core.access.replicated import DEFAULT, AclState
from riverbus.core.access.rules import User
from riverbus.core.feeds.cursor import before
from riverbus.core.gateway.fetches import Rooms
from riverbus.core.gateway.history import RemoteHistory
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.model.rules import NONE
from riverbus.core.sessions.registry import Registry
from riverbus.messages import BusError, MessageId
from riverbus.messages.feed import Ephemeral, Fed, FedRun, Passed, Position, Skipped, UsersChanged, View, Withheld

_CHECK_AGAIN_S = 1.0  # the delay before retrying a failed check of a witness


class Follower:
    """Hands messages to the subscribers, and knows how far the feed has come in each shard's log."""

    def __init__(self, registry: Registry, history: RemoteHistory, rooms: Rooms) -> None:
        self._registry = registry
        self._history = history
        self._rooms = rooms
        self.positions: dict[int, Position] = {}  # by shard; empty until the first home has sent them
        # By shard and channel: the last run, at least where it is not older than the position's millisecond.
        self._last_runs: dict[int, dict[bytes, FedRun]] = {}
        self._witnesses: dict[int, tuple[MessageId, bytes]] = {}  # by shard: the ID and its channel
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
        self._registry.fanout.deliver_now(record.channel, record.kind, record.payloads, record.is_event)

    def on_skipped(self, skipped: Skipped) -> None:
        """Makes subscribers read from history what the feed has left out, as after a snapshot at a node."""
        shard, registry = skipped.position.shard, self._registry
        self._note_witness(shard)
        known, last_runs = before(self.positions[shard]), self._last_runs.pop(shard, {})
        self.positions[shard] = skipped.position
        self._history.on_skipped(shard)
        self._rooms.on_skipped(shard)
        if skipped.forgotten_until > known:
            registry.on_channels_forgotten(shard, known, skipped.forgotten_until)
        missed = {name: max(known, _last_id(last_runs.get(name), known)) for name, _ in skipped.last_ids}
        self.on_passed(Passed(shard, skipped.last_ids))  # another skip must not go back behind these
        registry.on_state_replaced(shard, missed)
        if shard in self._witnesses:
            self._check_witness(shard, *self._witnesses.pop(shard))

    def _note_witness(self, shard: int) -> None:
        """Remembers the newest of the shard's last runs, except those to which XADD has given IDs in the future."""
        time_ms = self.positions[shard].time_ms
        ids = [(run[2], name) for name, run in self._last_runs.get(shard, {}).items() if run[2][0] <= time_ms]
        if ids:
            newest = max(ids)
            self._witnesses[shard] = max(newest, self._witnesses.get(shard, newest))

    def _check_witness(self, shard: int, id_: MessageId, channel: bytes) -> None:
        """Reports a rollback if the history lacks this ID after a read index. Retries until it has an answer."""
        backend, reads = self._registry.backend, self._registry.reads

        def retry(_: object) -> None:
            backend.schedule(backend.time() + _CHECK_AGAIN_S, partial(self._check_witness, shard, id_, channel))

        def on_checked(is_unknown: bool) -> None:
            if is_unknown:
                self._report_rollback(shard)

        def on_read_index(error: BusError | None) -> None:
            if error is not None:
                retry(error)
                return
            check = partial(self._history.is_unknown, channel, id_)
            reads.run(fetching(reads.volume, check, is_patient=True), on_checked, retry)

        backend.await_read_index([shard], on_read_index)

    def _report_rollback(self, shard: int) -> None:
        fanout, backend = self._registry.fanout, self._registry.backend
        fanout.spill()
        known, last_runs = before(self.positions[shard]), self._last_runs.get(shard, {})
        names = [name for name in fanout.names(shard=False) if backend.shard_of(name) == shard]
        for key, members in fanout.receiving(names):
            if key[0] == "bus" and backend.view.rule_of(key[1]).durability != NONE:
                live_until = max(known, _last_id(last_runs.get(key[1]), known))
                for session in members:
                    if not session.is_closed:
                        session.need_catch_up().report_rollback(key, live_until)
                        session.want_turn()

    def on_tick(self) -> None:
        for shard, runs in self._last_runs.items():
            if runs and shard in self.positions:
                self._note_witness(shard)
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
