"""Decides whether a model's failure is worth another attempt.

Errors are recognized by the classes and attributes that their libraries export. No library is imported here, because a
library that is not loaded cannot have raised the error.
"""

from __future__ import annotations

import sys

from riverbus.contrib.ai.chunks import ModelAborted, ModelFailed

_TRANSIENT_STATUSES = (408, 409, 429)
_UNAVAILABLE_STATUSES = (503, 529)  # after any other 5xx, such as a gateway's timeout, the model may have run
_RETRYING_SDKS = ("openai", "anthropic", "groq")
_HTTP_CLIENTS = ("httpx", "httpx2")
_TIMEOUT_SOURCES = (*_HTTP_CLIENTS, "requests", "pydantic_ai.exceptions")
_TIMEOUTS = ("ReadTimeout", "WriteTimeout", "ModelRequestTimeout")
_CAUSES_MAX = 8
_FINAL_IN_PYDANTIC_AI = ("UsageLimitExceeded", "ToolRetriesExceeded", "ModelRequestRejectedError", "UserError")


class UnsafeToRepeat(ModelFailed):
    """Going on with this answer could run a tool twice."""


def original(error: BaseException) -> BaseException:
    """Returns the exception that a framework has turned into an error chunk, or else the error itself."""
    return (error.__cause__ or error) if isinstance(error, ModelFailed) else error


def is_unsafe(error: BaseException) -> bool:
    """Returns whether any further attempt could run a tool twice."""
    return any(isinstance(cause, UnsafeToRepeat) for cause in _causes(error))


def is_timeout(error: BaseException) -> bool:
    """Returns whether the app's own timeout has ended a model's run."""
    return any(map(_is_timeout, _causes(error)))


def is_permanent(error: BaseException) -> bool:
    """Returns whether the same request would fail again."""
    return all(map(_is_permanent, _causes(error)))


def was_retried(error: BaseException) -> bool:
    """Returns whether the provider's SDK has already repeated the request. None repeats a stream that has begun."""
    return all(not _is_in_stream(it) and any(map(_is_failed_request, (it, it.__cause__))) for it in _causes(error))


def is_refusal(error: BaseException) -> bool:
    """Returns whether the provider rejected the request without running the model."""
    return all(_is_rejection(_status_of(cause)) and not _is_in_stream(cause) for cause in _causes(error))


def _is_rejection(status: int) -> bool:
    return (400 <= status < 500 and status != 408) or status in _UNAVAILABLE_STATUSES


def _causes(error: BaseException) -> list[BaseException]:
    """Returns the original exception, or one exception for each model that a fallback model has tried."""
    cause = original(error)
    if isinstance(cause, BaseExceptionGroup):
        return [each for member in cause.exceptions for each in _causes(member)]
    return [cause]


def _is_timeout(error: BaseException | None) -> bool:
    for _ in range(_CAUSES_MAX):
        if error is None or _is_exported(error, _HTTP_CLIENTS, ("ConnectTimeout", "PoolTimeout")):  # nothing was sent
            break
        is_deadline = isinstance(error, TimeoutError) and error.errno is None  # the system's timeouts have a number
        if is_deadline or isinstance(error, ModelAborted) or _is_exported(error, _TIMEOUT_SOURCES, _TIMEOUTS):
            return True
        error = error.__cause__
    return False


def _is_permanent(error: BaseException) -> bool:
    if status := _status_of(error):
        return 400 <= status < 500 and status not in _TRANSIENT_STATUSES
    return _is_exported(error, ("pydantic_ai.exceptions",), _FINAL_IN_PYDANTIC_AI)


def _status_of(error: BaseException) -> int:
    status = getattr(error, "status_code", None) or getattr(getattr(error, "response", None), "status_code", None)
    return status if isinstance(status, int) else 0


def _is_in_stream(error: BaseException) -> bool:
    """Pydantic AI gives an error inside a stream the status that the error would have had before the stream."""
    return bool(getattr(error, "in_stream", False))


def _is_failed_request(error: BaseException | None) -> bool:
    if error is None or not _is_exported(error, _RETRYING_SDKS, ("APIError",)):
        return False
    return _status_of(error) >= 400 or _is_exported(error.__cause__, _HTTP_CLIENTS, ("ConnectError", "ConnectTimeout"))


def _is_exported(error: BaseException | None, modules: tuple[str, ...], names: tuple[str, ...]) -> bool:
    """Does what `isinstance` does, for classes that the installed version of a module may lack."""
    return any(isinstance(error, getattr(sys.modules.get(module), name, ())) for module in modules for name in names)
