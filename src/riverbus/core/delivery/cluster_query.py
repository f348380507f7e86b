"""Defines the queries that nodes send each other for PUBSUB, WAIT, scripts, functions and operator reports.

This module encodes queries with msgpack, computes this node's answers, and gathers the answers of other nodes.
reports.py builds the operator reports on top of it.

Nodes may run different releases. A node that cannot decode a query answers with `b""`. The asking node ignores any
answer that it cannot decode, just as it ignores an unreachable node.

The size of an answer is limited, and a list that would exceed the limit is marked as incomplete. Long answers are
computed and merged in steps, so that they do not delay other work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from heapq import merge
from itertools import count, groupby
from typing import NamedTuple, TypeAlias, TypeVar

import msgspec

from riverbus.commands.bounds import Count
from riverbus.core.delivery.reports import NodeReport
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.loop.steps import Task, slices
from riverbus.core.loop.timers import Timers
from riverbus.core.model.glob import Glob
from riverbus.core.ports.interfaces import Links, RunningFunction
from riverbus.core.ports.queries import AppliedIndex
from riverbus.limits import ANSWER_BYTES_MAX, ASK_BACKLOG_BYTES_MAX
from riverbus.messages.peer import Answer, Ask

Answered = Callable[[Mapping[int, bytes]], None]  # takes the answers by process, in order of arrival


class Channels(msgspec.Struct, tag=True, frozen=True):
    """Asks for the channels (or shard channels) with a subscriber whose name matches.

    All names match if `pattern` is None.
    """

    pattern: bytes | None
    shard: bool


class Patterns(msgspec.Struct, tag=True, frozen=True):
    """Asks for the patterns with a subscriber."""


class Subscribed(msgspec.Struct, tag=True, frozen=True):
    """Asks for the channels with subscribers whose name matches, and how many each has.

    All names match if `pattern` is None.
    """

    pattern: bytes | None


class Numsub(msgspec.Struct, tag=True, frozen=True):
    """Asks how many subscribers each channel has."""

    channels: list[bytes]
    shard: bool


class Holds(msgspec.Struct, tag=True, frozen=True):
    """Asks for WAIT whether a node has applied each shard's log up to `applied[shard]`. The answer is 1 or 0."""

    applied: list[int]


class Cleaned(msgspec.Struct, tag=True, frozen=True):
    """Asks whether a node has applied the logs that far, and has no erased data on its disk. The answer is 1 or 0."""

    applied: list[int]


class ScriptsOf(msgspec.Struct, tag=True, frozen=True):
    """Asks a node for the scripts with these digests, as far as it knows them."""

    digests: list[bytes]


class LearnScript(msgspec.Struct, tag=True, frozen=True, omit_defaults=True):
    """Has a node hold a loaded script that the log can't take yet."""

    script: bytes
    flushes: Count = 0


class ForgetScripts(msgspec.Struct, tag=True, frozen=True, omit_defaults=True):
    """Notifies a node of the SCRIPT FLUSH with this number."""

    flushes: Count


class StopScripts(msgspec.Struct, tag=True, frozen=True): ...


class StopFunctions(msgspec.Struct, tag=True, frozen=True): ...


class WhichFunctionRuns(msgspec.Struct, tag=True, frozen=True): ...


class About(msgspec.Struct, tag=True, frozen=True, rename={"report_name": "topic"}):
    """Asks a node for a report: see reports.py."""

    report_name: str
    given: dict[str, str]


class Names(msgspec.Struct, frozen=True):
    names: list[bytes]
    is_complete: bool = True


class NameCounts(msgspec.Struct, frozen=True):
    """`counts[i]` is the number of subscribers of `names[i]`."""

    names: list[bytes]
    counts: list[int]
    is_complete: bool = True


class Counts(msgspec.Struct, frozen=True):
    counts: list[int]


class LongestRun(msgspec.Struct, frozen=True):
    function: RunningFunction | None


Question: TypeAlias = (
    Channels
    | Subscribed
    | Patterns
    | Numsub
    | Holds
    | Cleaned
    | ScriptsOf
    | LearnScript
    | ForgetScripts
    | StopScripts
    | StopFunctions
    | WhichFunctionRuns
    | About
)
AnswerT = TypeVar("AnswerT", Names, Counts, NameCounts, NodeReport, LongestRun)

_encoder = msgspec.msgpack.Encoder()
_questions: msgspec.msgpack.Decoder[Question] = msgspec.msgpack.Decoder(Question)


def encode(question: Question) -> bytes:
    return _encoder.encode(question)


def answer_bytes(registry: Delivery, question: bytes) -> Task[bytes]:
    """Decodes a peer's cluster query, runs it here, and returns the encoded answer: empty for an invalid query."""
    try:
        asked = _questions.decode(question)
    except msgspec.DecodeError:
        return b""
    return _encoder.encode((yield from answer(registry, asked)))


def answer(registry: Delivery, question: Question) -> Task[Names | Counts | NameCounts | NodeReport | LongestRun]:
    """Runs this node's part of a cluster query about subscriptions, scripts, applied indexes or a report.

    A short answer takes one step.
    """
    fanout = registry.fanout
    match question:
        case Holds(applied):
            return Counts([int(_holds(registry, applied))])
        case Cleaned(applied):
            return Counts([int(_holds(registry, applied) and not registry.backend.status().erased_on_disk)])
        case Channels(pattern, shard):
            return (yield from _matching(fanout.names(shard), pattern))
        case Subscribed(pattern):
            return (yield from subscribed(registry, pattern))
        case ScriptsOf(digests):
            return _bounded([script for digest in digests if (script := registry.scripts.get(digest)) is not None])
        case StopScripts():
            return Counts([int(registry.stop_scripts())])
        case StopFunctions():
            return Counts([int(registry.stop_scripts(functions=True))])
        case WhichFunctionRuns():
            return LongestRun(registry.running_function())
        case LearnScript(script, flushes):
            registry.scripts.hold(script, flushes)
            return Counts([1])
        case ForgetScripts(flushes):
            registry.scripts.on_flush(flushes)
            return Counts([1])
        case About(report_name, given):
            return (yield from registry.reports.make(registry.backend.topology().node, report_name, given))
        case Patterns():
            return _bounded(fanout.patterns())
        case Numsub(channels, shard):
            return Counts((yield from _counts(registry, channels, shard)))


def _counts(registry: Delivery, channels: list[bytes], shard: bool) -> Task[list[int]]:
    counts: list[int] = []
    for some in slices(channels):
        counts += [registry.fanout.subscriber_count(channel, shard) for channel in some]
        yield len(some)
    return counts


def _matching(names: Iterable[bytes], pattern: bytes | None) -> Task[Names]:
    """Selects the names in steps, and stops as soon as they are too many for an answer."""
    glob = None if pattern is None else Glob(pattern)
    found: list[bytes] = []
    size = 0
    for some in slices(names):
        if found:
            yield len(some)
        matching = some if glob is None else (yield from glob.select(some))
        size += _encoded_size(matching)
        if size > ANSWER_BYTES_MAX:
            return Names([], is_complete=False)
        found += matching
    return Names(found)


def subscribed(registry: Delivery, pattern: bytes | None) -> Task[NameCounts]:
    """Returns this node's channels that have subscribers and match the pattern, with their counts."""
    names = yield from _matching(registry.fanout.names(shard=False), pattern)
    return NameCounts(names.names, (yield from _counts(registry, names.names, shard=False)), names.is_complete)


def _holds(registry: Delivery, applied: list[int]) -> bool:
    """True if this node has applied each shard's log up to the given index."""
    here = [registry.backend.query(shard, AppliedIndex()) for shard in registry.backend.view.shards]
    return len(applied) == len(here) and all(a <= b for a, b in zip(applied, here, strict=True))


def _encoded_size(names: list[bytes]) -> int:
    return sum(map(len, names)) + 5 * len(names)


def _bounded(names: list[bytes]) -> Names:
    """Returns the names as an answer, or an empty and incomplete one if they are too large."""
    if _encoded_size(names) <= ANSWER_BYTES_MAX:
        return Names(names)
    return Names([], is_complete=False)


def joined(answers: Sequence[Names]) -> Task[list[bytes] | None]:
    """Returns all names, sorted, each once; None if some are missing."""
    if not all(answer.is_complete for answer in answers):
        return None
    runs: list[list[bytes]] = []
    for answer in answers:
        for some in slices(answer.names):
            runs.append(sorted(some))
            yield len(some)
    names: list[bytes] = []
    for some in slices(name for name, _ in groupby(merge(*runs))):
        names += some
        yield len(some)
    return names


def decode_answers(answers: Iterable[bytes], kind: type[AnswerT]) -> list[AnswerT]:
    """Decodes the answers, and leaves out those that are not of this kind."""
    decoded = []
    for data in answers:
        try:
            decoded.append(msgspec.msgpack.decode(data, type=kind))
        except msgspec.DecodeError:
            continue
    return decoded


class _Asked(NamedTuple):
    waiting: set[int]
    answers: dict[int, bytes]
    done: Answered


class OpenQuestions:
    """Gathers the answers of several processes to numbered questions, until a deadline. Each `done` is called once.

    A process is a peer, or a gateway's origin (core/feeds/feeds.py).
    """

    def __init__(self) -> None:
        self._asked: dict[int, _Asked] = {}

    def add(self, number: int, processes: Iterable[int], done: Answered) -> None:
        """Begins to wait for the processes' answers to a question.

        The caller sends the question, and calls `finish` at its deadline.
        """
        self._asked[number] = _Asked(set(processes), {}, done)

    def awaits(self, number: int, process: int) -> bool:
        return number in self._asked and process in self._asked[number].waiting

    def on_answer(self, number: int, process: int, answer: bytes | None) -> None:
        """Records a process's answer, and finishes the question if it was the last.

        None means that the process will not answer.
        """
        if self.awaits(number, process):
            waiting, answers, _ = self._asked[number]
            waiting.remove(process)
            if answer is not None:
                answers[process] = answer
            if not waiting:
                self.finish(number)

    def on_lost(self, process: int) -> None:
        for number in list(self._asked):
            self.on_answer(number, process, None)

    def finish(self, number: int) -> None:
        """Hands the answers so far to the asker, unless that was done already."""
        if (asked := self._asked.pop(number, None)) is not None:
            asked.done(asked.answers)


class Questions(OpenQuestions):
    """Asks the other nodes about what only they know, such as their sessions.

    A node that is out of reach, or does not answer in time, is left out. So is a node whose link is nearly full: many
    long questions or answers would break the link, which Raft needs.
    """

    def __init__(self, links: Links, timers: Timers) -> None:
        super().__init__()
        self._links = links
        self._timers = timers
        self._numbers = count(1)

    def ask(self, peers: Iterable[int], question: bytes, deadline: float, done: Callable[[list[bytes]], None]) -> None:
        """Sends a question to the peers in reach, and calls `done` with the answers that come by the deadline."""
        reachable = [peer for peer in peers if self._links.is_up(peer) and self._has_room(peer)]
        if not reachable:
            done([])
            return
        number = next(self._numbers)
        timer = self._timers.schedule(deadline, partial(self.finish, number))

        def on_answers(answers: Mapping[int, bytes]) -> None:
            timer.cancel()
            done(list(answers.values()))

        self.add(number, reachable, on_answers)
        for peer in reachable:
            self._links.send(peer, Ask(number, question))

    def answer(self, peer: int, number: int, answer: bytes) -> None:
        self._links.send(peer, Answer(number, answer if self._has_room(peer) else b""))

    def _has_room(self, peer: int) -> bool:
        return self._links.backlog_bytes(peer) < ASK_BACKLOG_BYTES_MAX
