"""The clients of mixed pipelines take every way of a sequence, and their checker finds each kind of violation."""

from collections import Counter
from unittest.mock import patch

import pytest

from riverbus.commands import ScriptAnswers
from riverbus.core.handlers.scripting.sequence import CommandSequence
from riverbus.core.state.drafts import deferred_reads, effects
from riverbus.sim.gateway import SimGateway
from riverbus.sim.pipeline_checker import CLOSING, OPENING, MarkedString, mark_of
from riverbus.sim.pipeline_workload import PipelineClient
from riverbus.sim.world import Options
from tests.sim.mutant_search import PLAIN
from tests.sim.seeds import Kind, explore

FIRST, SECOND, THIRD = (mark_of(b"a", number) for number in (1, 2, 3))
OTHER = mark_of(b"b", 1)
HALF, OTHER_HALF = mark_of(b"b", 2, OPENING), mark_of(b"b", 2, CLOSING)
# What follows the acknowledgement of FIRST, and the rules that this breaks.
CASES = {
    "all is well": (lambda it: it.on_read(SECOND, FIRST + OTHER + HALF + OTHER_HALF, 1), set()),
    "a read inside its transaction": (lambda it: it.on_read(HALF, FIRST + HALF, 1), set()),
    "a stale read": (lambda it: it.on_read(OTHER, b"", 1), {"Q1"}),
    "a read of a later write": (lambda it: it.on_read(SECOND, FIRST + THIRD, 1), {"Q1"}),
    "a write that overtakes": (lambda it: it.on_appended(THIRD, 2, 3), {"Q1"}),
    "a lost write": (lambda it: it.on_read(SECOND, OTHER, 1), {"Q2"}),
    "a repeated write": (lambda it: it.on_read(SECOND, FIRST + FIRST, 1), {"Q2"}),
    "a refused write": (lambda it: it.on_refused([FIRST]), {"Q2"}),
    "half a transaction": (lambda it: it.on_read(SECOND, FIRST + HALF, 1), {"Q2"}),
    "a split transaction": (lambda it: it.on_read(SECOND, FIRST + HALF + OTHER + OTHER_HALF, 1), {"Q2"}),
    "a read without a leader": (lambda it: it.on_read_failed(SECOND, Exception("CLUSTERDOWN")), set()),
    "a read without memory": (lambda it: it.on_read_failed(SECOND, Exception("OOM")), {"Q3"}),
}


@pytest.mark.parametrize(("event", "rules"), CASES.values(), ids=CASES)
def test_the_checker_names_the_rule_that_is_broken(event, rules):
    broken = set()
    string = MarkedString(lambda rule, _: broken.add(rule))
    string.on_appended(FIRST, 1, 0)
    event(string)
    assert broken == rules


@pytest.mark.full
def test_mixed_pipelines_keep_their_promises_at_nodes_and_gateways(request):
    figures = Counter()
    on_result, on_reply = CommandSequence.on_result, PipelineClient.on_reply

    def count_result(sequence, result):
        if sequence.gathered.is_mixed and type(result) is ScriptAnswers:
            is_sent_back = result.verdict == "slow path" and len(result.replies) < len(sequence.gathered.steps)
            prefix = "logged_" if sequence.gathered.is_logged else ""
            figures.update({f"{prefix}sequences": 1, f"{prefix}sent_back": int(is_sent_back)})
        on_result(sequence, result)

    def count_reply(client, reply):
        figures["at_gateways"] += isinstance(client.connection.node, SimGateway)
        on_reply(client, reply)

    def count_read(space, read):
        figures["deferred_reads"] += 1
        return deferred_reads.run_read(space, read)

    reach = {"sequences": 50, "deferred_reads": 20, "sent_back": 5, "at_gateways": 50}
    reach |= {"logged_sequences": 20, "logged_sent_back": 2}
    changes = PLAIN | {"transactors": 2, "has_small_drafts": True}
    options = Options(0, chaos_s=8.0, publishes_per_s=5.0, gateways=(1, 2), changes=changes)
    kind = Kind(options, reach=reach, measure=lambda *_: {name: figures.pop(name, 0) for name in reach})
    with (
        patch.object(CommandSequence, "on_result", count_result),
        patch.object(PipelineClient, "on_reply", count_reply),
        patch.object(effects, "run_read", count_read),
    ):
        explore("mixed pipelines", kind, request.node.nodeid)
