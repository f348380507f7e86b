"""How an operation of the admin port refuses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class Refusal(Exception):
    """Why an operation is not carried out, a line for each reason. `status` is the one of HTTP."""

    def __init__(self, *reasons: str, status: int = 409) -> None:
        super().__init__("; ".join(reasons))
        self.reasons = reasons
        self.status = status


@contextmanager
def refusing(status: int = 400) -> Iterator[None]:
    """A ValueError in the block refuses the operation, with its text as the reason."""
    try:
        yield
    except ValueError as error:
        raise Refusal(str(error), status=status) from None
