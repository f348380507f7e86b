"""Publishes each message exactly once, though commands and replies may be lost.

A client draws a random name when it starts, and numbers its messages. All messages that one turn of the event loop
publishes to a channel travel in one BUS.PUBLISHRUN. If there is no reply, or no leader accepts the command, the client
sends it again until the deadline. The bus recognises the numbers, which it remembers for much longer than that.
A task and a timer cost more than the rest of a publish, so a run gets them only if its first try fails or is slow.

A channel of durability `none` refuses numbers (-NOKEYS). The client remembers this, and sends such messages once and
without a number.

A *trigger* is a message that is marked as an app's event, so that the node applies the app's settings. A run is marked
by the name of its producer, which every release accepts. BUS.PUBLISH is marked by the option EVENT, and is sent again
without that option if the node is too old to know it.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Any, cast

from riverbus.client.commander import Commander, Retry, Sent
from riverbus.client.connection import Connection, encode_command, reply_error
from riverbus.client.values import PartlyPublished, Refused, id_from_bytes
from riverbus.limits import CLIENT_EPHEMERAL_CHANNELS_MAX, PUBLISH_RUN_BYTES_MAX, PUBLISH_RUN_MESSAGES_MAX
from riverbus.messages import ID_MIN, BusError, MessageId, OutcomeUnknown, RateLimited
from riverbus.messages.pusher import TRIGGER_PRODUCER

NO_KEYS = "NOKEYS"  # the error's code
_UNKNOWN_OPTION = "syntax error"
_POLL_S = 0.02  # a first try is slow if two polls find it without a reply

Outcome = MessageId | Exception
Item = tuple[bytes, asyncio.Future[MessageId], float]  # payload, answer, and the time of the call


@dataclass(eq=False, slots=True)
class _Producer:
    name: bytes
    is_trigger: bool
    next_number: int = 0


@dataclass(eq=False)
class _Run:
    """Messages to one channel that travel together. `on_end` gets an outcome for each of them, once."""

    channel: bytes
    producer: _Producer
    payloads: Sequence[bytes]
    started_at: float
    on_end: Callable[[list[Outcome]], None]
    _outcomes: list[Outcome] = field(default_factory=list, init=False)  # of its first messages

    def add(self, outcomes: Iterable[Outcome]) -> None:
        """The outcomes of its next messages."""
        if len(self._outcomes) < len(self.payloads):  # else it was given up
            self._outcomes += outcomes
            if len(self._outcomes) == len(self.payloads):
                self.on_end(self._outcomes)

    def command(self, first: int, payloads: Sequence[bytes]) -> bytes:
        return encode_command(b"BUS.PUBLISHRUN", self.channel, self.producer.name, b"%d" % first, *payloads)

    def give_up(self) -> None:
        """Does nothing if each message has its outcome."""
        if missing := len(self.payloads) - len(self._outcomes):
            self.add([OutcomeUnknown("the bus was closed before the reply")] * missing)


_Try = tuple[_Run, int, bytes, Connection]  # with the number of its first message, and its command


class Publisher:
    def __init__(self, commander: Commander) -> None:
        self._commander = commander
        name = secrets.token_hex(8).encode()
        self._plain, self._triggers = _Producer(name, False), _Producer(TRIGGER_PRODUCER + name, True)
        self._gathered: dict[bytes, list[Item]] = {}  # messages of this turn, by channel
        self._gathering = self._plain  # their producer
        self._without_marks: Connection | None = None  # its node does not know the option EVENT
        self._ephemeral: dict[bytes, None] = {}  # channels that refuse numbers
        self._tasks: dict[asyncio.Task[None], _Run] = {}
        self._tries: dict[asyncio.Future[Any], _Try] = {}  # first tries without a task, in the order sent
        self._poll: asyncio.TimerHandle | None = None

    async def publish(self, channel: bytes, payload: bytes, is_trigger: bool = False) -> MessageId:
        loop = asyncio.get_running_loop()
        started_at = loop.time()
        size = len(payload) + 64
        await self._commander.room.take(size)
        try:
            future: asyncio.Future[MessageId] = loop.create_future()
            if is_trigger is not self._gathering.is_trigger:
                self._send_gathered()  # what was published before comes first
                self._gathering = self._triggers if is_trigger else self._plain
            if not self._gathered:
                loop.call_soon(self._send_gathered)
            self._gathered.setdefault(channel, []).append((payload, future, started_at))
            return await future
        finally:
            self._commander.room.give_back(size)

    async def publish_many(self, channel: bytes, payloads: Sequence[bytes]) -> list[MessageId]:
        """Raises PartlyPublished if some messages may be in the channel, and others not."""
        loop = asyncio.get_running_loop()
        room, started_at = self._commander.room, loop.time()

        def on_end(size: int, answer: asyncio.Future[list[Outcome]], outcomes: list[Outcome]) -> None:
            room.give_back(size)
            if not answer.done():  # else its caller was cancelled
                answer.set_result(outcomes)

        answers: list[asyncio.Future[list[Outcome]]] = []
        for part in _parts(payloads):
            run = payloads[part]
            size = sum(map(len, run)) + 64 * len(run)
            await room.take(size)
            answers.append(loop.create_future())
            self._send_gathered()  # what was published before comes first
            self._send(_Run(channel, self._plain, run, started_at, partial(on_end, size, answers[-1])))
        results = [outcome for answer in answers for outcome in await answer]
        failures = [each for each in results if isinstance(each, Exception)]
        if not failures:
            return cast(list[MessageId], results)
        for failure in failures:
            if not isinstance(failure, BusError):
                raise failure
        if len(failures) == len(results) and not any(isinstance(each, OutcomeUnknown) for each in failures):
            raise failures[0]
        raise PartlyPublished(cast(list[MessageId | BusError], results))

    async def publish_key(self, channel: bytes, payload: bytes, key: bytes, is_trigger: bool = False) -> MessageId:
        """Publish with the program's own key instead of a number."""
        started_at = asyncio.get_running_loop().time()
        return id_from_bytes(await self._send_one((channel, payload, b"KEY", key), is_trigger, Retry.ONCE, started_at))

    def _send_one(
        self, words: Sequence[bytes], is_trigger: bool, retry: Retry, started_at: float
    ) -> Coroutine[Any, Any, Any]:
        """Sends BUS.PUBLISH with these arguments."""
        if is_trigger and (self._without_marks is None or self._without_marks is not self._commander.usable):
            return self._send_marked(words, retry, started_at)
        return self._commander.send(encode_command(b"BUS.PUBLISH", *words), retry, started_at)

    async def _send_marked(self, words: Sequence[bytes], retry: Retry, started_at: float) -> Any:
        command = encode_command(b"BUS.PUBLISH", *words, b"EVENT")
        try:
            return await self._commander.send(command, retry, started_at, rest_of=lambda _: command)
        except Refused as error:
            if error.reason != _UNKNOWN_OPTION:
                raise
        self._without_marks = self._commander.usable
        return await self._send_one(words, False, retry, started_at)

    def close(self) -> None:
        if self._poll is not None:
            self._poll.cancel()
        tries, self._tries = self._tries, {}
        for run, *_ in tries.values():
            run.give_up()
        for task, run in self._tasks.items():
            run.give_up()
            task.cancel()

    # --- a turn's runs ------------------------------------------------------------------------------------------------

    def _send_gathered(self) -> None:
        gathered, self._gathered = self._gathered, {}
        for channel, items in gathered.items():
            payloads, futures, times = zip(*items, strict=True)
            for part in _parts(payloads):
                on_end = partial(_resolve_each, futures[part])
                self._send(_Run(channel, self._gathering, payloads[part], times[part.start], on_end))

    def _send(self, run: _Run) -> None:
        if run.channel in self._ephemeral:
            self._start(run, self._send_plainly(run, run.payloads))
            return
        first = run.producer.next_number
        run.producer.next_number += len(run.payloads)
        command = run.command(first, run.payloads)
        if (connection := self._commander.usable) is None:
            self._start(run, self._carry(run, first, run.payloads, command, None))
            return
        answer = connection.call(command)
        answer.add_done_callback(self._on_first_answer)
        self._tries[answer] = run, first, command, connection
        if self._poll is None:
            self._poll_slow(())

    def _on_first_answer(self, answer: asyncio.Future[Any]) -> None:
        reply = answer.cancelled() or answer.exception() or answer.result()
        if answer not in self._tries:
            return
        run, _, _, connection = self._tries[answer]
        if type(reply) is list and len(reply) == len(run.payloads):
            del self._tries[answer]
            self._commander.on_answered(connection)
            run.add(map(_outcome_of, reply))
        else:
            self._carry_on(answer)

    def _poll_slow(self, seen: Sequence[asyncio.Future[Any]]) -> None:
        """`seen` has the first tries that were unanswered at the last poll."""
        for answer in [answer for answer in seen if answer in self._tries]:
            self._carry_on(answer)
        loop, wait_s = asyncio.get_running_loop(), min(_POLL_S, self._commander.deadline / 4)
        self._poll = loop.call_later(wait_s, self._poll_slow, list(self._tries)) if self._tries else None

    def _carry_on(self, answer: asyncio.Future[Any]) -> None:
        run, first, command, connection = self._tries.pop(answer)
        self._start(run, self._carry(run, first, run.payloads, command, (connection, answer)))

    def _start(self, run: _Run, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = run
        task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task).give_up()  # it may have been cancelled

    async def _carry(self, run: _Run, first: int, payloads: Sequence[bytes], command: bytes, sent: Sent | None) -> None:
        """`payloads` are the next ones of the run, and `first` is the number of the first of them."""

        def rest_of(replies: list[Any]) -> bytes:
            nonlocal first, payloads
            admitted = list(takewhile(lambda it: not isinstance(it, RateLimited), map(_outcome_of, replies)))
            run.add(admitted)
            first, payloads = first + len(admitted), payloads[len(admitted) :]
            return run.command(first, payloads)

        try:
            shorten = rest_of if run.producer.is_trigger else None
            reply = await self._commander.send(command, Retry.ONCE, run.started_at, sent, rest_of=shorten)
            if not isinstance(reply, list) or len(reply) != len(payloads):
                raise Refused(
                    "ERR", f"a bug in the server: it must answer with {len(payloads)} ids, got {reply!r:.100}"
                )
        except Refused as error:
            await self._on_refused(run, first, payloads, error)
        except Exception as error:  # noqa: BLE001 - the callers raise it
            run.add([error] * len(payloads))
        else:
            run.add(map(_outcome_of, reply))

    async def _on_refused(self, run: _Run, first: int, payloads: Sequence[bytes], error: Refused) -> None:
        if error.code == NO_KEYS:
            self._ephemeral[run.channel] = None
            while len(self._ephemeral) > CLIENT_EPHEMERAL_CHANNELS_MAX:
                del self._ephemeral[next(iter(self._ephemeral))]
            await self._send_plainly(run, payloads)
        elif len(payloads) == 1:
            run.add([error])
        else:  # one message may be the cause, such as by its size: send each one alone, under its own number
            for number, payload in enumerate(payloads, first):
                await self._carry(run, number, [payload], run.command(number, [payload]), None)

    async def _send_plainly(self, run: _Run, payloads: Sequence[bytes]) -> None:
        sending = [
            self._send_one((run.channel, payload), run.producer.is_trigger, Retry.IF_SAFE, run.started_at)
            for payload in payloads
        ]
        outcomes = list(map(_outcome_of, await asyncio.gather(*sending, return_exceptions=True)))
        if any(isinstance(each, MessageId) and each != ID_MIN for each in outcomes):
            self._ephemeral.pop(run.channel, None)  # its rule has changed
        run.add(outcomes)


def _parts(payloads: Sequence[bytes]) -> Iterator[slice]:
    """Parts that a node takes at once."""
    start = size = 0
    for at, length in enumerate(map(len, payloads)):
        if at > start and (size + length > PUBLISH_RUN_BYTES_MAX or at - start == PUBLISH_RUN_MESSAGES_MAX):
            yield slice(start, at)
            start, size = at, 0
        size += length
    if payloads:
        yield slice(start, None)


def _outcome_of(reply: Any) -> Outcome:
    if isinstance(reply, Exception):
        return reply_error(reply)
    try:
        return id_from_bytes(reply)
    except (AttributeError, TypeError, ValueError) as broken:
        return Refused("ERR", f"a bug in the server: it answered no id to a publish: {broken}")


def _resolve_each(futures: Sequence[asyncio.Future[MessageId]], outcomes: list[Outcome]) -> None:
    for future, outcome in zip(futures, outcomes, strict=True):
        if future.done():  # its caller was cancelled
            continue
        if isinstance(outcome, Exception):
            future.set_exception(outcome)
        else:
            future.set_result(outcome)
