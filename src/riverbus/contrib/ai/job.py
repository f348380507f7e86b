"""What a conversation gives to a model function: the history, and a guard for its tool calls."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeAlias

from riverbus.client.writing.piping import Model, ModelStopper
from riverbus.contrib.ai.callbacks import call_app, check_functions, detach
from riverbus.contrib.ai.calls import for_model, result_chunk
from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.failures import UnsafeToRepeat
from riverbus.contrib.ai.recorder import AttemptRecorder, CallRefused
from riverbus.contrib.ai.route_messages import with_backend_calls


class Job:
    """One attempt to answer a turn. A model function receives the job if the function has a required parameter."""

    def __init__(self, recorder: AttemptRecorder, history: list[Json], has_load: bool) -> None:
        self._recorder = recorder
        self._has_load = has_load
        self._history = history
        self._messages = for_model([*history, recorder.builder.message])
        self._has_given_attempt = False
        self._has_given_messages = False
        self._stop_functions: list[Callable[[], object]] = []
        self._loop = asyncio.get_running_loop()

    @property
    def attempt(self) -> int:
        """The number of this attempt, counting from 1.

        A model function that reads this number may choose another provider, so the function is called again even if
        the provider has rejected the request.
        """
        self._has_given_attempt = True
        return self._recorder.number

    @property
    def messages(self) -> list[dict[str, Any]]:
        """The UIMessages to send to the model.

        If the last message is from the assistant, continue that message and run its approved tool calls.
        """
        self._has_given_messages = True
        return self._messages

    def on_stop(self, function: Callable[[], object]) -> None:
        """Register a function to call if the model is interrupted, like `on_stop` in `StreamWriter.pipe`."""
        check_functions(on_stop=function)
        self._stop_functions.append(function)

    async def run_tool(self, tool_call_id: str, tool: Callable[[], Any]) -> dict[str, Any]:
        """Run a tool call at most once, and return the chunk that contains its result.

        Yield the call's `tool-input-available` chunk before you call this method.

        Stopping the answer cancels an async tool. A synchronous tool runs in a thread, and its result is recorded even
        if the answer is stopped. If the tool raises an exception, the exception is propagated and the outcome of the
        call is treated as unknown.
        """
        running = self._run_tool(tool_call_id, tool)
        return await (running if inspect.iscoroutinefunction(tool) else asyncio.shield(detach(running)))

    def run_tool_sync(self, tool_call_id: str, tool: Callable[[], Any]) -> dict[str, Any]:
        """A blocking version of `run_tool`, for a model that is a synchronous generator.

        Raises `RuntimeError` if it is called on an event loop.
        """
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return asyncio.run_coroutine_threadsafe(self.run_tool(tool_call_id, tool), self._loop).result()
        raise RuntimeError("run_tool_sync must be called in a plain generator, got an event loop: await run_tool")

    async def _run_tool(self, call_id: str, tool: Callable[[], Any]) -> Json:
        recorder = self._recorder
        ignores_kept_calls = recorder.has_kept_calls and not self._has_given_messages
        if ignores_kept_calls and not recorder.is_safe_to_repeat(recorder.builder.call(call_id)):
            raise UnsafeToRepeat("a guarded model must go on from job.messages, which has the calls that have run")
        try:
            key = await recorder.begin_call(call_id)
        except CallRefused as refusal:
            return result_chunk(call_id, {"errorText": str(refusal)})
        result = {"output": await call_app(tool)}
        await asyncio.shield(detach(recorder.end_call(key, result)))
        return result_chunk(call_id, result)

    def _messages_after(self, given: list[Json], posted_question: Json | None) -> list[Json]:
        """Returns a route's own messages, with the backend's tool calls and the answer so far."""
        turn, answer = self._recorder.turn, self._recorder.builder.message
        return for_model(with_backend_calls(given, self._history, turn, answer, posted_question))

    async def _stop(self, model: Model) -> None:
        for function in self._stop_functions:
            stopper = ModelStopper(model, function)
            stopper.stop()
            await stopper.wait()


ModelFunction: TypeAlias = Callable[[], Model] | Callable[[Job], Model]


@dataclass(frozen=True, slots=True)
class GuardedModel:
    function: Callable[..., Any]

    def __call__(self, *job: Job) -> Any:
        return self.function(*job)


def guarded(model: Callable[[Job], Model]) -> Callable[[Job], Model]:
    """Mark a model function as safe to retry after it has called a tool.

    The function must continue from `job.messages`, and must run all tools through `job.run_tool`. A model without this
    decorator is not retried once it has called a tool.
    """
    return GuardedModel(model)


def takes_job(model: ModelFunction) -> bool:
    try:
        inspect.signature(model).bind()
    except TypeError:
        return True
    except ValueError:  # some built-in functions have no signature
        return False
    return isinstance(model, GuardedModel)
