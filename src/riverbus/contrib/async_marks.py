"""Makes a method look like a coroutine function to mocks, and like a plain function to task runners.

`App.trigger` returns a coroutine for an async bus, and the result for a sync bus. Two kinds of library inspect it:

- `unittest.mock` inspects the function, and creates an awaitable mock only for a coroutine function.
- Starlette's background tasks and `sync_to_async` inspect the bound method. If the bound method were a coroutine
  function, Starlette would await the plain result of a sync bus, and `sync_to_async` would reject the method.

This module therefore marks the function as a coroutine function, but hides that mark on the bound method.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from functools import update_wrapper
from types import MethodType
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


def marked_async(function: F) -> F:
    """Makes `inspect.iscoroutinefunction` true for a function, without changing how the function runs."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:  # Python 3.11 has no marker, and reads only this flag
        code = function.__code__
        function.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return function


class UnmarkedMethod:
    """A bound method that is not a coroutine function, although its `__func__` is one."""

    def __init__(self, method: MethodType) -> None:
        update_wrapper(self, method, updated=())  # the function's __dict__ contains the marker
        self.__func__ = method.__func__
        self.__self__ = method.__self__
        self._method = method

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method(*arguments, **keywords)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, UnmarkedMethod) and self._method == other._method

    def __hash__(self) -> int:
        return hash(self._method)

    def __reduce__(self) -> str | tuple[Any, ...]:
        return self._method.__reduce__()
