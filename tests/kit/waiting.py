"""How a test waits on the real clock. `make check` refuses other sleeps; in virtual time there is `advance`.

`until` is the barrier: a test that needs another process, thread or task to be done passes it first. `pace` and
`keep_up` let time pass where the time is the input. No assertion may rely on what others do meanwhile.
"""

import asyncio
from collections.abc import Awaitable

from tests.kit.deadlines import deadline

PATIENCE_S = 30.0
EVERY_S = 0.05
NO_ANSWER = (OSError, TimeoutError)


async def until(condition, what, timeout_s=PATIENCE_S, *, every_s=EVERY_S, ignoring=()):
    """Calls a function, sync or async, until it returns something true, and returns that.

    The exceptions in `ignoring` count as "not yet". At the deadline the test fails with `what`, which is a text or a
    function that makes one.
    """
    clock = asyncio.get_running_loop().time
    give_up_at = clock() + deadline(timeout_s)
    while True:
        last_error = None
        try:
            found = condition()
            if isinstance(found, Awaitable):
                found = await found
            if found:
                return found
        except ignoring as error:
            last_error = error
        if clock() > give_up_at:
            awaited = what() if callable(what) else what
            raise AssertionError(f"not within {timeout_s} s: {awaited}") from last_error
        await asyncio.sleep(every_s)


async def pace(seconds):
    """Spaces the rounds of a loop that makes load, faults or samples. `make check` refuses it outside a loop."""
    await asyncio.sleep(seconds)


async def keep_up(what, seconds):
    """Lets a fault or a load last. `what` names it for the reader."""
    await asyncio.sleep(seconds)
