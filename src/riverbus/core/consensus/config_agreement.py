"""Compares the nodes' configurations, and decides which channel rules are in force when they differ.

Each node has its own configuration file, but all replicas must apply the same channel rules. The nodes therefore
exchange *statements* of their configuration. The rules that more than half of the voters request take effect, and if no
rules have such a majority, the previous rules remain. One differing file thus changes nothing, and a change that is
rolled out node by node takes effect once, on all nodes, when it reaches a majority.

A cluster that is restored from a backup grows from a single node. It therefore returns to the default rules only when
no voter is configured with other rules.

A statement is sent as an `Ask` message. A node that cannot decode the statement sends an empty answer, and is not
counted. The shards' leaders propose the agreed rules to their logs (cluster/maintenance.py).
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import msgspec

from riverbus.commands import Tenant
from riverbus.core.consensus.shard import Settings
from riverbus.core.model.levels import APART_BY_DEFAULT, TENANTS
from riverbus.core.model.membership import OLDER, NodeFacts, name_of
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import (
    SHARED,
    Capacity,
    ChannelRule,
    DiskCapacity,
    Rules,
    is_cache_rule,
    rules_from_bytes,
    rules_to_bytes,
)
from riverbus.limits import REQUEST_BYTES_MAX

AskNodes = Callable[[Sequence[int], bytes, Callable[[list[bytes]], None]], None]  # nodes, a question; their answers
_DIFFERENCES_SHOWN = 5  # one warning shows so many differences of a node's configuration


class Statement(msgspec.Struct, tag=True, frozen=True):
    """One node's configuration. `settings` are those that should be equal on all nodes, as an operator reads them."""

    rules: bytes
    settings: dict[str, str]
    facts: NodeFacts = OLDER
    started_ms: int = 0  # by its own clock
    capacity: Capacity | msgspec.UnsetType = msgspec.UNSET
    disk: DiskCapacity | msgspec.UnsetType = msgspec.UNSET
    request_bytes: int | msgspec.UnsetType = msgspec.UNSET  # only if its memory allows less than the full size
    # `history.streams = "shared"`. It is not part of `rules`, because nodes at format version 14 do not state it.
    shares_streams: bool | msgspec.UnsetType = msgspec.UNSET
    apps: tuple[Tenant, ...] | msgspec.UnsetType = msgspec.UNSET  # unset if it has none
    # The limits that each configured rule omits. They are not part of `rules`, because format version 15 lacks them.
    omitted: tuple[tuple[str, ...], ...] | msgspec.UnsetType = msgspec.UNSET


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(Statement)


@dataclass(eq=False)
class ConfigAgreement:
    """Exchanges configurations with the other nodes. `rules` are those that most voters ask for, or None."""

    _settings: Settings
    _ask: AskNodes
    _on_change: Callable[[], None]  # another node has stated something new
    _is_restored: Callable[[], bool] = lambda: False
    _request_budget: RequestBudget = dataclasses.field(default_factory=RequestBudget)

    def __post_init__(self) -> None:
        self._heard: dict[int, Statement | None] = {}  # by peer: its last statement, None if that was unreadable
        self._present: set[int] = set()  # they have said it since they have a link
        self.rules: Rules | None = None
        self.apps: tuple[Tenant, ...] | None = None  # the configured apps of most voters
        self.is_budget_fitted = False  # the memory budget follows the nodes' capacities, and not the one in `rules`
        self._own_apps: tuple[Tenant, ...] = ()
        self._most_stated = b""
        self._is_omission = False
        self._capacity: Capacity | None = None  # this node's
        self._state(self._settings)

    @property
    def own_rules(self) -> Rules:
        """Returns the channel rules in this node's own configuration, which may not be those in force."""
        return self._own_rules

    @property
    def is_complete(self) -> bool:
        """True if every other node has stated its configuration in a form that this one can read."""
        return all(self._heard.get(peer) is not None for peer in self._settings.members.peers)

    @property
    def expected_rules(self) -> Rules | None:
        """Returns the rules that a shard should have for this node to be ready; None if any will do."""
        is_majority_heard = 2 * len(self._voters_statements) > len(self._settings.members.voters)
        return self.rules or (None if is_majority_heard else self.own_rules)

    def _follows_capacities(self) -> bool:
        own = self._capacity
        if own is not None and own.is_followed and self.rules == self.own_rules:
            return True
        agreeing = (each for each in self._voters_statements if each and self._rules_in(each) == self._most_stated)
        return self.rules is not None and any(each.capacity and each.capacity.is_followed for each in agreeing)

    @property
    def capacities(self) -> list[int | None]:
        """Returns the bytes that each voter can retain, or None if it has not said so."""
        known = [each.capacity.retained for each in self._voters_statements if each is not None and each.capacity]
        return [*known, *[None] * (len(self._settings.members.voters) - len(known))]

    @property
    def own_disk(self) -> DiskCapacity | None:
        """Returns this node's room for history on disk, or None if it has no disk."""
        storage = self._settings.storage
        return DiskCapacity(storage.stored_bytes, storage.stored_setting) if storage.stored_bytes else None

    @property
    def disks(self) -> list[DiskCapacity | None]:
        """Returns each voter's room for history on disk, or None for one that has not stated it."""
        known = [each.disk for each in self._voters_statements if each is not None and each.disk]
        return [*known, *[None] * (len(self._settings.members.voters) - len(known))]

    def still_sharing(self, stored: Rules) -> Rules | None:
        """Returns the rules that keep a shard's streams shared once the default changes, if most voters ask for that.

        They must precede the new format version in the log, even if the voters disagree about other settings.
        """
        heard = [bool(each.shares_streams) for each in self._voters_statements if each is not None]
        if stored == Rules() or stored.default.streams or 2 * sum(heard) <= len(heard):
            return None
        return stored.with_commands_of(Rules()).with_default_streams(SHARED)

    def is_stated(self, setting: str) -> bool:
        """Returns whether this node, or another member when it was last heard, has this setting."""
        return any(each is not None and setting in each.settings for each in (self._mine, *self._heard.values()))

    def restate(self, settings: Settings, capacity: Capacity | None = None) -> None:
        """Adopts this node's new configuration, and sends it to all peers.

        Without a `capacity`, the earlier one stays.
        """
        self._capacity = capacity or self._capacity
        self._state(settings)
        for peer in settings.members.peers:
            self.send_to(peer)

    def restate_apps(self, apps: Sequence[Tenant]) -> None:
        """Adopts the apps of this node's configuration, and sends them to all peers if they have changed."""
        if (stated := tuple(sorted(apps))) != self._own_apps:
            self._own_apps = stated
            self.restate(self._settings)

    def on_members(self) -> None:
        """Forgets the configurations of nodes that have left, and recomputes which channel rules have a majority."""
        peers = self._settings.members.peers
        self._heard = {peer: statement for peer, statement in self._heard.items() if peer in peers}
        self._present.intersection_update(peers)
        self._count()

    def on_peer_up(self, peer: int) -> None:
        """Exchanges configurations with a newly linked peer, which may have restarted with another release."""
        self._present.discard(peer)
        self.send_to(peer)

    def on_peer_down(self, peer: int) -> None:
        self._present.discard(peer)

    @property
    def facts(self) -> dict[int, NodeFacts]:
        """Returns what this node and the members in reach say about themselves, by peer."""
        found = {self._settings.node: self._settings.facts}
        for peer in self._present.intersection(self._settings.members.peers):
            statement = self._heard[peer]
            found[peer] = OLDER if statement is None else statement.facts
        return found

    def started_ms(self, peer: int) -> int:
        """Returns when a member has started, by its own clock. So all nodes know the same time."""
        statement = self._mine if peer == self._settings.node else self._heard.get(peer)
        return 0 if statement is None else statement.started_ms

    def send_to(self, peer: int) -> None:
        self._ask((peer,), _encode(self._mine), partial(self._on_answers, peer))

    def send_to_silent(self) -> None:
        """Sends this node's configuration again to peers that have not answered: a starting node drops it."""
        for peer in self._settings.members.peers:
            if peer not in self._present:
                self.send_to(peer)

    def on_question(self, peer: int, question: bytes) -> bytes | None:
        """Records a peer's configuration, and returns this node's, encoded. None if `question` is something else."""
        theirs = _read(question)
        if theirs is None:
            return None
        self._hear(peer, theirs)
        return _encode(self._mine)

    def warnings(self) -> dict[str, str]:
        """Returns warnings, by subject, about how the nodes' configurations differ."""
        found = {}
        for peer, statement in sorted(self._heard.items()):
            if statement is not None and (differences := self._differences(statement.settings)):
                shown = "; ".join(differences[:_DIFFERENCES_SHOWN])
                more = len(differences) - _DIFFERENCES_SHOWN
                shown += f"; and {more} more" if more > 0 else ""
                found[f"configuration of node {name_of(peer)}"] = (
                    f"the configuration of node {name_of(peer)} differs from this node's: {shown}"
                )
        if self._is_omission and self.is_complete:
            found["channel rules"] = (
                "most nodes of this restored cluster have no [history] or [[channel]] in their configuration: the "
                "previous channel rules remain in effect"
            )
        elif self.rules is None:
            if self.is_complete:
                found["channel rules"] = (
                    f"no majority of the nodes has the same {self._differing_sources(self._voters_statements)} in its "
                    "configuration: the previous channel rules remain in effect"
                )
        elif not self.rules.is_configured_as(self.own_rules):
            most = next(each for each in self._voters_statements if each and self._rules_in(each) == self._most_stated)
            found["channel rules"] = (
                f"most nodes have a different {self._differing_sources([most, self._mine])} in their configuration "
                "than this node: the majority's channel rules apply"
            )
        return found

    def _differing_sources(self, statements: Sequence[Statement | None]) -> str:
        """Names the parts of the configuration that make these nodes' channel rules differ."""
        first, *others = [self._sources_in(each) for each in statements if each is not None]
        names = [name for name, value in first.items() if any(other[name] != value for other in others)]
        return " and ".join(names) or "set of channel rules"

    def _sources_in(self, statement: Statement) -> dict[str, object]:
        """Returns what each part of a node's configuration contributes to its channel rules."""
        rules = rules_from_bytes(self._rules_in(statement))
        return {
            "[history]": rules.default,
            # The rules themselves would also differ in the values that they inherit from [history].
            "[[channel]]": {name: text for name, text in statement.settings.items() if name.startswith("[[channel]]")},
            "[[app]] list (each app has a rule for its cache channels)": [
                rule.match for rule in rules.channels if is_cache_rule(rule, rules.default)
            ],
            "limits.retained": rules.shard_bytes_max,
        }

    def _differences(self, theirs: dict[str, str]) -> list[str]:
        mine = self._mine.settings
        names = [name for name in sorted({*mine, *theirs}) if mine.get(name) != theirs.get(name)]
        return [f"{name}: {theirs.get(name, 'none')} there, {mine.get(name, 'none')} here" for name in names]

    def _state(self, settings: Settings) -> None:
        self._settings = settings
        self._mine = self._statement()
        self._count()

    def _statement(self) -> Statement:
        settings = self._settings
        shares_streams = settings.rules.default.streams == SHARED
        plain = settings.rules.with_omitted()
        rules = rules_to_bytes(plain.with_default_streams(msgspec.UNSET) if shares_streams else plain)
        omitted = tuple(rule.omitted or () for rule in settings.rules.channels)
        room = self._capacity or msgspec.UNSET, self.own_disk or msgspec.UNSET
        own_bytes = self._request_budget.own_bytes
        request_bytes = own_bytes if own_bytes < REQUEST_BYTES_MAX else msgspec.UNSET
        rest = *room, request_bytes, shares_streams or msgspec.UNSET, self._own_apps or msgspec.UNSET
        statement = Statement(rules, dict(settings.stated), settings.facts, settings.started_ms, *rest)
        return msgspec.structs.replace(statement, omitted=omitted) if any(omitted) else statement

    def _on_answers(self, peer: int, answers: Sequence[bytes]) -> None:
        for answer in answers:
            self._hear(peer, _read(answer))

    def _hear(self, peer: int, statement: Statement | None) -> None:
        """Records a peer's configuration. If it has changed, recomputes which channel rules have a majority."""
        self._present.add(peer)
        if peer not in self._heard or self._heard[peer] != statement:
            self._heard[peer] = statement
            self._count()
            self._on_change()

    def _count(self) -> None:
        """Derives the majority's channel rules, and the size limit of requests, from the nodes' configurations."""
        sizes = [each.request_bytes for each in self._heard.values() if each is not None and each.request_bytes]
        self._request_budget.follow(min(sizes, default=REQUEST_BYTES_MAX))
        stated = Counter(self._rules_in(each) for each in self._voters_statements if each is not None)
        rules, nodes = stated.most_common(1)[0] if stated else (b"", 0)
        self._most_stated = rules
        self._own_rules = rules_from_bytes(self._rules_in(self._mine))
        self.rules = rules_from_bytes(rules) if 2 * nodes > len(self._settings.members.voters) else None
        apps = Counter(each.apps or () for each in self._voters_statements if each is not None)
        self.apps = next((it for it, count in apps.items() if 2 * count > len(self._settings.members.voters)), None)
        self._is_omission = self._most_omit_rules() and self._is_restored()
        if self._is_omission:
            self.rules = None
        self.is_budget_fitted = self._follows_capacities()

    def _rules_in(self, statement: Statement) -> bytes:
        """Returns the encoded rules that a statement requests at the format version in force."""
        level, rules = self._settings.members.membership.level, statement.rules
        if statement.shares_streams and level >= APART_BY_DEFAULT:
            rules = rules_to_bytes(rules_from_bytes(rules).with_default_streams(SHARED))
        if statement.omitted and level >= TENANTS:
            rules = rules_to_bytes(rules_from_bytes(rules).with_omitted(statement.omitted))
        return rules

    def _most_omit_rules(self) -> bool:
        """True if most voters configure no history rules, but another one does, or has not been heard."""
        omitting = sum(
            each is not None
            and "[[channel]] 1" not in each.settings
            and rules_from_bytes(self._rules_in(each)).default == ChannelRule()
            for each in self._voters_statements
        )
        return omitting < len(self._settings.members.voters) < 2 * omitting

    @property
    def _voters_statements(self) -> list[Statement | None]:
        """Returns the voters' known configurations. A learner has no say, so nobody waits for one that is lost."""
        heard = {**self._heard, self._settings.node: self._mine}
        return [heard[voter] for voter in self._settings.members.voters if voter in heard]


def _read(data: bytes) -> Statement | None:
    """Decodes a peer's statement of its configuration. None for anything else, and for rules of a newer version."""
    try:
        statement = _decoder.decode(data)
        rules_from_bytes(statement.rules)
    except ValueError:
        return None
    return statement
