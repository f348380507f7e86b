"""A row of the table of revocations (core/access/revocations.py), as snapshots and feeds have it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, NamedTuple

from msgspec import Meta

_Number = Annotated[int, Meta(ge=0)]
ONLY_TOKENS, EVERYTHING = "", "*"  # the scopes that are no channel's name


class Revocation(NamedTuple):
    app_id: str
    user: str
    until_s: _Number  # the last second of the tokens that are refused
    scope: str = ONLY_TOKENS
    stamp: _Number = 0  # it holds for the connections that began before this stamp
    step: _Number = 0  # the correction of the clocks that `until_s` has followed (`ClockSteps.taken`)


if TYPE_CHECKING:  # a row is written without its trailing defaults, as the earlier levels have it
    Row = tuple[str, str, int] | tuple[str, str, int, str, int] | Revocation
else:
    Row = Revocation
