"""What nodes say of themselves: it counts for members that are in reach, and for as long as they are."""

from __future__ import annotations

import msgspec
import pytest

from riverbus.core.consensus.config_agreement import ConfigAgreement
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Settings
from riverbus.core.model.levels import APART_BY_DEFAULT, Levels
from riverbus.core.model.membership import OLDER, NodeFacts
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.limits import MIB, REQUEST_BYTES_MAX

OTHER = NodeFacts("there:7100", release="0.9", levels=Levels(2, 3))


def agreement_of(members: Members, facts: NodeFacts) -> ConfigAgreement:
    settings = Settings(members=members, shards=1, rules=Rules(), origin=1, seed=1, facts=facts)
    return ConfigAgreement(settings, lambda *_: None, lambda: None)


def test_facts_are_those_of_the_members_that_have_stated_them_since_they_have_a_link() -> None:
    here, there = Members.founding(1, (1, 2)), Members.founding(2, (1, 2))
    asked, other = agreement_of(here, NodeFacts()), agreement_of(there, OTHER)
    assert asked.facts == {1: NodeFacts()}
    said: list[bytes] = []
    other._ask = lambda _, question, __: said.append(question)
    other.send_to(1)
    asked.on_question(2, said[0])
    assert asked.facts == {1: NodeFacts(), 2: OTHER}
    asked.on_peer_up(2)
    assert asked.facts == {1: NodeFacts()}, "it may have been started again with another release"
    asked._on_answers(2, [b""])
    assert asked.facts == {1: NodeFacts(), 2: OLDER}
    asked.on_peer_down(2)
    assert asked.facts == {1: NodeFacts()}


def test_who_speaks_before_this_node_knows_it_as_a_member_is_asked_again() -> None:
    members = Members.founding(1, (1, 2))
    asked = agreement_of(members, NodeFacts())
    asked._on_answers(3, [b""])
    asked.on_members()
    members.peers = (2, 3)
    assert asked.facts == {1: NodeFacts()}


def test_a_voter_alone_decides_though_a_learner_is_lost() -> None:
    members = Members(1, Members.founding(1, (1, 2)).membership.turn(2, "learner"))
    assert members.voters == (1,)
    asked = agreement_of(members, NodeFacts())
    assert asked.rules == asked.expected_rules == Rules()


@pytest.mark.parametrize("level", [APART_BY_DEFAULT - 1, APART_BY_DEFAULT])
def test_shared_streams_are_stated_only_where_they_differ_from_the_default(level):
    def start(number, rules, ask):
        membership = msgspec.structs.replace(Members.founding(number, (1, 2)).membership, level=level)
        settings = Settings(members=Members(number, membership), shards=1, rules=rules, origin=1, seed=1)
        return ConfigAgreement(settings, ask, lambda: None)

    shared = Rules(default=ChannelRule(streams="shared"))
    expected = shared if level >= APART_BY_DEFAULT else Rules()  # the previous release states the latter
    first = start(1, shared, lambda *_: None)
    start(2, expected, lambda _, question, __: first.on_question(2, question)).send_to(1)
    assert (first.rules, first.own_rules, first.warnings()) == (expected, expected, {})


def test_nodes_without_rules_do_not_outvote_a_restored_one():
    def agreed(stated, is_restored=True):
        def start(number, rules, ask):
            settings = Settings(members=Members.founding(number, (1, 2, 3)), shards=1, rules=rules, origin=1, seed=1)
            return ConfigAgreement(settings, ask, lambda: None, lambda: is_restored)

        first = start(1, stated[0], lambda *_: None)
        for peer, rules in enumerate(stated[1:], 2):
            start(peer, rules, lambda _, question, __, peer=peer: first.on_question(peer, question)).send_to(1)
        return first.rules

    omitted, more, less = Rules(), Rules(default=ChannelRule(count=20_000)), Rules(default=ChannelRule(count=5))
    assert agreed([more, omitted, omitted]) is None
    assert agreed([omitted, omitted]) is None
    assert agreed([more, less, less]) == less
    assert agreed([omitted] * 3) == agreed([more, omitted, omitted], is_restored=False) == omitted


def test_requests_follow_the_smallest_member_until_it_has_more_memory() -> None:
    here, there = (
        Settings(members=Members.founding(node, (1, 2)), shards=1, rules=Rules(), origin=1, seed=1) for node in (1, 2)
    )
    large, small = RequestBudget(), RequestBudget()
    asked = ConfigAgreement(here, lambda *_: None, lambda: None, lambda: False, large)
    other = ConfigAgreement(there, lambda _, said, __: asked.on_question(2, said), lambda: None, lambda: False, small)
    for size in (14 * MIB, REQUEST_BYTES_MAX):
        small.set_own(size)
        other.restate(there)
        asked.on_peer_down(2)
        assert large.size == size
