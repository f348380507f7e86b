"""Carries out the commands of an entry, alone or in a transaction, and the reads of the local replica.

The annotation of a function's second parameter is the noun of the command that the function carries out. So a new
command needs a function in one of `_PLACES`, and no line here. A test checks that every noun of the log has one.

A transaction is one noun: nothing comes between its commands, and none of them is carried out if a watched key changed.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from inspect import isfunction
from itertools import accumulate, repeat
from types import UnionType
from typing import Any, get_type_hints

from riverbus import limits
from riverbus._native import Runs, append_runs
from riverbus.commands import Publish, PublishOnce, PublishRun, PublishRuns, Receivers, Transaction
from riverbus.core.refusals import REPLY_TOO_LARGE
from riverbus.core.state import cluster, replies, rule_changes
from riverbus.core.state.entries import Run, RunResult, runs_of
from riverbus.core.state.idempotency.publish_keys import PublishKeys
from riverbus.core.state.idempotency.sequences import FORGOTTEN, Span
from riverbus.core.state.keys import commands as key_commands
from riverbus.core.state.keys import strings
from riverbus.core.state.keys.keyspace import Event, Keyspace
from riverbus.core.state.operations import CODES, Noun
from riverbus.core.state.replies import Deferred, Outcome
from riverbus.core.state.streams import append, deliveries, done, erasing, groups, inspection, stream, trimming
from riverbus.core.steps import Steps, in_steps, whole
from riverbus.messages import NULL_ARRAY, PUBLISH, BusError, ErrorReply, MessageId, Reply, reply_bytes

_STREAMS = (append, deliveries, done, erasing, groups, inspection, stream, trimming)
_PLACES = (*_STREAMS, cluster, key_commands, strings, rule_changes, Keyspace)

Append = Callable[[Run], MessageId | BusError]  # how the state machine appends a run
Write = Callable[[Keyspace, Any], Outcome]
Read = Callable[[Keyspace, Any, int], Reply | Steps]  # the last parameter is the time of the client that asks


def _by_noun(parameter_count: int) -> dict[type[Noun], Any]:
    """The public functions with so many parameters, by the noun, or each of the nouns, that the second one may be."""
    table: dict[type[Noun], Any] = {}
    for name, function in (item for place in _PLACES for item in vars(place).items()):
        if name[0] == "_" or not isfunction(function) or function.__code__.co_argcount != parameter_count:
            continue
        hint = get_type_hints(function).get(function.__code__.co_varnames[1])
        for noun in hint.__args__ if isinstance(hint, UnionType) else (hint,):
            if noun in CODES:
                assert table.setdefault(noun, function) is function, f"{noun.__name__} is carried out twice"
    return table


_WRITES: dict[type[Noun], Write] = _by_noun(2)
_READS: dict[type[Noun], Read] = _by_noun(3)


def append_all(space: Keyspace, runs: Runs, append_run: Append) -> bool:
    """A native loop does for the usual runs what `append_run` does for any. False if one was refused."""
    is_whole = True
    for _ in range(len(runs)):
        space.store.count_growth(*append_runs(space, runs))
        if (run := runs.next_unapplied()) is None:
            break
        runs.settle(outcome := append_run(run))
        is_whole = is_whole and not isinstance(outcome, BusError)
    return is_whole


def execute(space: Keyspace, noun: Noun, append_run: Append) -> tuple[Outcome, list[RunResult], list[Event]]:
    """Carries out a command of the entry that `space.time_ms` and `space.index` belong to. Subscribers get its runs."""
    outer, space.events = space.events, []
    runs: list[RunResult] = []
    write = _WRITES.get(type(noun))
    outcome = _carry_out(space, noun, append_run, runs) if write is None else write(space, noun)
    events, space.events = space.events, outer
    return outcome, runs, events


def query(space: Keyspace, noun: Noun, now_ms: int) -> Reply:
    answer = _READS[type(noun)](space, noun, now_ms)
    return whole(in_steps(lambda: answer)) if isinstance(answer, Generator) else answer


def query_in_steps(space: Keyspace, noun: Noun, now_ms: int) -> Steps:
    """Like `query`, but in steps of some milliseconds. The reply shows the state at the first step."""
    answer = _READS[type(noun)](space, noun, now_ms)
    return (yield from answer) if isinstance(answer, Generator) else answer


def is_read(noun: Noun) -> bool:
    return type(noun) in _READS


def has_conflict(space: Keyspace, noun: Transaction) -> bool:
    """Has a watched key changed?"""
    return any(space.version(name, space.time_ms) != version for name, version in noun.watched)


def _carry_out(space: Keyspace, noun: Noun, append_run: Append, runs: list[RunResult]) -> Outcome:
    write = _WRITES.get(type(noun))
    if write is not None:
        return write(space, noun)
    if isinstance(noun, PublishOnce):
        return _publish_once(space, noun, append_run, runs)
    if isinstance(noun, PublishRun):
        return _publish_run(space, noun, append_run, runs)
    if isinstance(noun, PublishRuns):
        return _publish_runs(space, noun, append_run, runs)
    if isinstance(noun, Transaction):
        return _transaction(space, noun, append_run, runs)
    return query(space, noun, space.time_ms)


def _publish_once(space: Keyspace, noun: PublishOnce, append_run: Append, runs: list[RunResult]) -> Reply:
    digest = PublishKeys.digest(noun.channel, noun.idempotency_key)
    window_ms = space.store.window_for(noun.channel).rule.window_ms
    first = space.publish_keys.find(digest, space.time_ms, window_ms)
    if first is None:
        run = Run.of(noun.channel, noun.kind, (noun.payload,))
        outcome = append_run(run)
        if isinstance(outcome, BusError):
            return ErrorReply(str(outcome))
        first = outcome
        runs.append(RunResult(run, first, None))
        space.remember_publish(digest, first)
    return first.to_bytes()


def _publish_run(space: Keyspace, noun: PublishRun, append_run: Append, runs: list[RunResult]) -> Outcome:
    payloads = noun.payloads
    items: list[tuple[int, MessageId | ErrorReply]] = []  # how many, and the first one's id
    for offset, count, known in space.sequences.split(noun.producer, noun.sequence, len(payloads)):
        if known == FORGOTTEN:
            items.append((count, replies.FORGOTTEN))
        elif isinstance(known, MessageId):
            items.append((count, known))
        else:
            run = Run.of(noun.channel, PUBLISH, payloads[offset : offset + count])
            first = append_run(run)
            if isinstance(first, BusError):
                items.append((count, ErrorReply(str(first))))
                continue
            items.append((count, first))
            runs.append(RunResult(run, first, None))
            space.remember_run(noun.producer, noun.sequence + offset, count, first)
    effect = [each for count, first in items for each in (count, *(first if isinstance(first, MessageId) else (0,)))]
    return Deferred(partial(_render_run, items), tuple(effect))


def _publish_runs(space: Keyspace, noun: PublishRuns, append_run: Append, runs: list[RunResult]) -> Outcome:
    """The same as `_publish_run` of each. It is quicker if all numbers are new."""
    channels, producer, payloads = noun.channels[: len(noun.runs)], noun.producer, noun.runs[: len(noun.channels)]
    *numbers, end = accumulate(map(len, payloads), initial=noun.sequence)
    count = end - noun.sequence
    if space.sequences.split(producer, noun.sequence, count) != [Span(0, count, None)]:
        singles = map(PublishRun, channels, repeat(producer), numbers, map(tuple, payloads))
        return _together([_publish_run(space, each, append_run, runs) for each in singles])
    append_all(space, new := runs_of(channels, PUBLISH, payloads), append_run)
    results = list(new)
    for number, each in zip(numbers, results, strict=True):
        if each.first is not None:
            runs.append(each)
            space.remember_run(producer, number, each.run.count, each.first)
    return Deferred(partial(_render_results, results), (len(results),))


def _render_results(results: list[RunResult]) -> Reply:
    return [_render_run([(each.run.count, each.first or ErrorReply(str(each.error)))]) for each in results]


def _render_run(items: list[tuple[int, MessageId | ErrorReply]]) -> Reply:
    ids: list[Reply] = []
    for count, first in items:
        if isinstance(first, MessageId):
            ms, seq = first
            ids += [b"%d-%d" % (ms, at) for at in range(seq, seq + count)] if count > 1 else [b"%d-%d" % first]
        else:
            ids += [first] * count
    return ids


def _publish(noun: Publish, append_run: Append, runs: list[RunResult]) -> list[Reply]:
    run = Run.of(noun.channel, noun.kind, noun.payloads)
    first = append_run(run)
    if isinstance(first, BusError):
        return [ErrorReply(str(first))] * run.count
    runs.append(RunResult(run, first, None))
    if noun.style == "id":
        return [first.plus(at).to_bytes() for at in range(run.count)]
    return [Receivers(len(runs) - 1)] * run.count


def _transaction(space: Keyspace, noun: Transaction, append_run: Append, runs: list[RunResult]) -> Outcome:
    if has_conflict(space, noun):
        return NULL_ARRAY
    outcomes: list[Outcome] = []
    room = limits.OUTBOX_REPLIES_BYTES_MAX  # each reply may be a copy of 8 MiB, and every replica makes them
    for command in noun.commands:
        if isinstance(command, Publish):
            outcomes += _publish(command, append_run, runs)
        elif room < 0 and is_read(command):
            outcomes.append(REPLY_TOO_LARGE)
        else:
            outcome = _carry_out(space, command, append_run, runs)
            outcomes.append(outcome if room >= 0 or isinstance(outcome, Deferred) else REPLY_TOO_LARGE)
            room -= reply_bytes(outcome)
    return _together(outcomes)


def _together(outcomes: list[Outcome]) -> Outcome:
    effect = [len(outcomes)]
    for outcome in outcomes:
        if isinstance(outcome, Deferred):
            effect += outcome.effect
    return Deferred(partial(_render, outcomes), tuple(effect))


def _render(outcomes: Sequence[Outcome]) -> Reply:
    found: list[Reply] = []
    room = limits.OUTBOX_REPLIES_BYTES_MAX
    for outcome in outcomes:
        if isinstance(outcome, Deferred):
            found.append(outcome.render() if room >= 0 else REPLY_TOO_LARGE)
            room -= reply_bytes(found[-1])
        else:
            found.append(outcome)
    return found
