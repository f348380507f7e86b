"""How an operation of the admin port refuses."""

from __future__ import annotations


class Refusal(Exception):
    """Why an operation is not carried out, a line for each reason. `status` is the one of HTTP."""

    def __init__(self, *reasons: str, status: int = 409) -> None:
        super().__init__("; ".join(reasons))
        self.reasons = reasons
        self.status = status
