"""Answers one turn: makes the attempts, records the end in the log, and saves.

A job may be repeated at any point. The answer's writer decides which job runs the model, and the journal what is left
for it to do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Literal, TypeAlias

from riverbus.client.commander import randomized
from riverbus.client.streams import StreamWriter
from riverbus.client.values import StreamGone, StreamTaken, logger
from riverbus.client.writing.attempt import WriterOptions
from riverbus.client.writing.piping import Model
from riverbus.contrib.ai import calls, failures, streams
from riverbus.contrib.ai.callbacks import call_app, check_functions
from riverbus.contrib.ai.chunks import Json, ModelFailed
from riverbus.contrib.ai.drafts import keep_draft, keep_resumed
from riverbus.contrib.ai.history import index_of
from riverbus.contrib.ai.job import GuardedModel, Job, ModelFunction, takes_job
from riverbus.contrib.ai.journal import Journal
from riverbus.contrib.ai.large_messages import read_whole
from riverbus.contrib.ai.recorder import AnswerLost, AttemptRecorder
from riverbus.contrib.ai.saving import save_changes
from riverbus.contrib.ai.turns import first_message, is_of_old_backend
from riverbus.contrib.ai.view import ChatView, LogGone
from riverbus.limits import CHAT_ERROR_CHARACTERS_MAX
from riverbus.messages import BusError

OnError: TypeAlias = Callable[[BaseException], object]
OnEnd: TypeAlias = Callable[[Json, str], object]

_PAUSE_S = 1.0  # the longest pause between two attempts, and two tries to save
_RETRY_WITHIN_S = 5.0  # readers wait so long for the next attempt: the pause, and an election
_SAVE_TRIES = 3
_RENEWALS_PER_TTL = 4


@dataclass(frozen=True, slots=True)
class AnswerOptions:
    model: ModelFunction
    attempts: int
    lease: float
    on_error: OnError | None
    on_end: OnEnd | None
    again: Literal["restart"] | None = None
    retry_within: float = 0.0

    def __post_init__(self) -> None:
        if self.attempts < 1:
            raise ValueError(f"attempts must be at least 1, got {self.attempts!r}")
        if self.again not in (None, "restart"):
            raise ValueError(f'again must be None or "restart", got {self.again!r}')
        WriterOptions(self.again, self.lease, self.retry_within)
        check_functions(model=self.model, on_error=self.on_error, on_end=self.on_end)


class Answering:
    def __init__(
        self,
        view: ChatView,
        turn: Json,
        options: AnswerOptions,
        call: Callable[[Callable[[], Model]], Awaitable[Model]],
    ) -> None:
        """`turn` is the log's. `call` calls a model function."""
        self.begun: asyncio.Future[None] = asyncio.get_running_loop().create_future()  # done once the model is called
        self._view = view
        self._turn = turn
        self._options = options
        self._call = call
        self._stream = view.streams.answer(turn["id"])
        self._has_history = False
        self._has_written = False
        self._last_job: Job | None = None
        self._has_called_model = False  # in the last attempt
        self._is_given_up = False  # by this job
        self._is_final = False  # for all jobs

    async def run(self, *, is_new: bool) -> Json | None:
        """Returns the message, or None if the answer is another job's or gone. A new turn's view has the history."""
        self._has_history = is_new
        renewing = asyncio.create_task(self._keep_renewing())
        try:
            self._turn = self._turn | {"question": await read_whole(self._view.streams, self._turn["question"])}
            failure = await self._make_attempts() if is_new or await self._admit_job() else None
            return await self._conclude(failure)
        except StreamTaken, StreamGone, LogGone:
            return None
        finally:
            renewing.cancel()

    async def _admit_job(self) -> bool:
        """Returns whether this job may make an attempt. If not, it ends the answer with what that has."""
        if self._view.log.is_overtaken(self._turn["id"]):
            await self._stream.stop()
            return False
        journal, state = await asyncio.gather(self._view.journal(self._turn["id"]), streams.read_state(self._stream))
        if state is None:
            return False
        if not self._forbids_attempt(journal, state.attempt + 1):
            return True
        if state.end is None:
            if self._options.again is None:
                raise StreamTaken(f"another job has {self._stream.key}")
            await self._fail(retry_within=0)
        return False

    def _forbids_attempt(self, journal: Journal, attempt: int) -> bool:
        lacks_record = attempt > 1 and not journal.attempt and is_of_old_backend(self._turn)
        return journal.is_final or (lacks_record and calls.has_approved_call(self._turn["question"]))

    async def _make_attempts(self) -> Exception | None:
        """Writes the answer, and returns the last attempt's error if that has failed."""
        options, again = self._options, self._options.again
        for attempts_left in reversed(range(options.attempts)):
            wait_s = max(options.retry_within, _RETRY_WITHIN_S) if attempts_left else options.retry_within
            writer = self._stream.writer(again=again, lease=options.lease, retry_within=wait_s, create=False)
            try:
                if self._turn.get("resumes") and self._turn["id"] not in self._view.log.answers:
                    await keep_resumed(self._view, self._turn)
                if again is not None:
                    await keep_draft(self._view, self._turn)
                async with writer:
                    if writer.end is None:
                        await self._attempt(writer, is_last=not attempts_left)
                break
            except StreamTaken, StreamGone, LogGone:
                raise
            except Exception as error:  # noqa: BLE001 - it is logged or returned
                if self._is_given_up or not attempts_left:
                    wanted_s = 0 if self._is_final else options.retry_within
                    if writer.end == "failed" and wanted_s < wait_s:
                        await self._fail(retry_within=wanted_s)
                    return error
                logger.warning("an attempt of %s failed and will be retried", self._stream.key, exc_info=True)
            if writer.attempt:  # a job that never had the answer must not take it from another
                again = "restart"
            await asyncio.sleep(randomized(_PAUSE_S))
        return None

    async def _attempt(self, writer: StreamWriter, *, is_last: bool) -> None:
        self._has_written = True
        self._last_job = None
        self._has_called_model = False
        recorder = AttemptRecorder(self._view, self._turn, writer, self._record_late_result)
        try:
            await self._prepare(recorder)
            if self._waits_for_client(recorder):
                await writer.append({"type": "finish", "finishReason": "tool-calls"})
            else:
                await self._run_model(writer, recorder)
        except LogGone:
            raise
        except Exception as error:
            with suppress(AnswerLost):
                if await recorder.has_stream():
                    await self._note_failure(recorder, error, is_last=is_last)
                    raise
            state = await streams.read_state(self._stream)
            if state is not None and state.end is None:
                raise StreamTaken(f"another job has {self._stream.key}") from error
            # The end of the writer's block reports how the stream has ended.
        finally:
            recorder.is_over = True

    async def _prepare(self, recorder: AttemptRecorder) -> None:
        """Reads what has happened before the take, and writes the kept chunks. Raises UnsafeToRepeat."""
        view, turn_id = self._view, self._turn["id"]
        journal, is_outdated, _ = await asyncio.gather(view.journal(turn_id), self._is_question_outdated(), view.read())
        if journal.attempt:
            await streams.renew(view.streams.journal(turn_id))
        await recorder.write_kept(journal)
        if view.log.is_overtaken(turn_id):
            await self._stream.stop()
            raise AnswerLost
        if is_outdated:
            await recorder.mark_unguarded()
            raise failures.UnsafeToRepeat("a late job has restarted the answer that this turn continues")
        if self._forbids_attempt(journal, recorder.number):
            raise failures.UnsafeToRepeat("an earlier attempt has failed for good, or has run tools without a record")
        if not self._has_history:
            await asyncio.gather(view.record_all(), view.load())
            self._has_history = True

    async def _is_question_outdated(self) -> bool:
        if "continuesAttempt" not in self._turn:
            return False
        previous = await streams.read_state(self._view.streams.answer(self._turn["continues"]))
        return previous is not None and previous.attempt != self._turn["continuesAttempt"]

    def _waits_for_client(self, recorder: AttemptRecorder) -> bool:
        """Returns whether the kept steps have a call that needs an approval, or a tool of the client."""
        kept = recorder.builder.message["parts"][len(first_message(self._turn)["parts"]) :]
        states = {part.get("state") for part in kept if not part.get("providerExecuted")}
        return not states.isdisjoint({"approval-requested", "input-available"})

    async def _run_model(self, writer: StreamWriter, recorder: AttemptRecorder) -> None:
        function = self._options.model
        if not isinstance(function, GuardedModel):
            await recorder.expect_unguarded_model()
        job = self._last_job = await self._job(recorder) if takes_job(function) else None
        arguments = () if job is None else (job,)
        if not self.begun.done():
            self.begun.set_result(None)
        self._has_called_model = True
        model = await self._call(partial(function, *arguments))
        on_stop = None if job is None else partial(job._stop, model)
        await writer._pipe(model, recorder.write, on_stop)

    async def _job(self, recorder: AttemptRecorder) -> Job:
        question = self._turn["question"]
        running = {message["id"]: calls.with_running_calls(message) for message in self._view.running.values()}
        history = [running.get(message["id"], message) for message in self._view.history()]
        earlier = await self._view.whole(history[: index_of(history, question["id"])])
        has_load = self._view.options.load is not None
        return Job(recorder, [*earlier, question] if question["role"] == "user" else earlier, has_load)

    async def _note_failure(self, recorder: AttemptRecorder, error: Exception, *, is_last: bool) -> None:
        """Decides whether an attempt follows. The journal has that before readers see the failure."""
        if failures.is_refusal(error):
            await recorder.withdraw_request()
        is_same_request = self._last_job is None or not self._last_job._has_given_attempt
        is_unsafe = recorder.is_unguarded or failures.is_unsafe(error)
        has_timed_out = self._has_called_model and failures.is_timeout(error)
        self._is_final = is_unsafe or has_timed_out or (is_same_request and failures.is_permanent(error))
        self._is_given_up = self._is_final or is_last or (is_same_request and failures.was_retried(error))
        text = await self._notify("on_error", self._options.on_error, failures.original(error))
        worded = {"error": text[:CHAT_ERROR_CHARACTERS_MAX]} if isinstance(text, str) else {}
        if self._is_final or worded:
            await recorder.append("failure", {"final": self._is_final, **worded})

    async def _fail(self, *, retry_within: float) -> None:
        """Fails the answer with what it has. Only a take can change how long readers wait for another attempt."""
        with suppress(ModelFailed, StreamTaken):
            async with self._stream.writer(again="continue", retry_within=retry_within, create=False) as writer:
                if writer.end is None:
                    raise ModelFailed

    async def _conclude(self, failure: Exception | None) -> Json | None:
        """Records and saves the answer, and returns it. Raises the model's failure, or else that of saving."""
        try:
            entry = await self._view.record(self._turn)
            try:
                await self._save()
            finally:
                is_ours = self._has_written or self._options.again is not None
                if is_ours and entry["end"] not in (None, "expired"):
                    await self._notify("on_end", self._options.on_end, entry["message"], entry["end"])
        except Exception:
            if failure is None:
                raise
            logger.exception("the failed answer %s could not be saved", self._stream.key)
        if failure is not None:
            raise failure
        return None if entry["end"] == "expired" else dict(entry["message"])

    async def _save(self) -> None:
        for tries_left in reversed(range(_SAVE_TRIES)):
            try:
                await save_changes(self._view)
                return
            except Exception as error:
                if isinstance(error, LogGone) or not tries_left:
                    raise
                logger.warning("saving %s failed and will be retried", self._stream.key, exc_info=True)
            await asyncio.sleep(randomized(_PAUSE_S))

    async def _record_late_result(self) -> None:
        view = self._view.anew()
        try:
            with suppress(LogGone):
                await view.read()
                if self._turn["id"] in view.log.turns:
                    await view.record(self._turn)
                    await save_changes(view)
        except Exception:  # noqa: BLE001 - the job has ended, so nobody else would learn of it
            logger.exception("a tool's late result in %s could not be saved", self._stream.key)

    async def _notify(self, name: str, function: Callable[..., object] | None, *arguments: object) -> object:
        try:
            return None if function is None else await call_app(function, *arguments)
        except Exception:  # noqa: BLE001 - it must not change how the answer ends
            logger.exception("%s has failed for %s", name, self._stream.key)
            return None

    async def _keep_renewing(self) -> None:
        """Keeps the streams of an answer that takes longer than the ttl."""
        chat = self._view.streams
        needed = [chat.journal(self._turn["id"])]
        if self._stream._link.is_minimum_ttl:  # otherwise the writer renews the answer
            needed.append(self._stream)
        while True:
            await asyncio.sleep(chat.ttl / _RENEWALS_PER_TTL)
            with suppress(BusError):  # the writer reports an outage
                await asyncio.gather(self._view.renew(), *map(streams.renew, needed))
