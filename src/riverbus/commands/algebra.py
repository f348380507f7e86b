"""Unions, intersections and differences of sets and sorted sets, and ZRANGESTORE. Their keys are of one shard."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import I64, Aggregate, Count, Name, SetOperation, Sources, Stored
from riverbus.commands.facts import READ, Order, Reach, command, stored, storing
from riverbus.commands.sorted_sets import RangeEnd
from riverbus.features import BITS_AND_ALGEBRA


def _name(it: Combine | CombineCount | CombineStore) -> str:
    """Returns the name of the basic Redis command, such as `sinter`."""
    return ("z" if it.is_sorted else "s") + it.operation


@command(_name, Order.READ, keys=READ, reach=Reach.NONE, log=240, level=BITS_AND_ALGEBRA, one_shard=True)
class Combine(NamedTuple):
    """SUNION, SINTER, SDIFF, and if it `is_sorted` ZUNION, ZINTER, ZDIFF. These also read sets, with scores of 1.

    There is one of `weights` for each source, or none at all.
    """

    keys: Sources
    operation: SetOperation
    is_sorted: bool = False
    weights: tuple[float, ...] = ()
    aggregate: Aggregate = "sum"
    with_scores: bool = False


@command(
    lambda it: f"{_name(it)}card",
    Order.READ,
    keys=READ,
    reach=Reach.NONE,
    log=241,
    level=BITS_AND_ALGEBRA,
    one_shard=True,
)
class CombineCount(NamedTuple):
    """SINTERCARD and ZINTERCARD. They stop counting at `limit`, unless that is 0."""

    keys: Sources
    is_sorted: bool = False
    limit: Count = 0

    @property
    def operation(self) -> SetOperation:
        return "inter"


@storing(lambda it: f"{_name(it)}store", subjects=stored, log=242)
class CombineStore(NamedTuple):
    """The STORE forms of `Combine`. Reply: the length of the result."""

    keys: Stored
    operation: SetOperation
    is_sorted: bool = False
    weights: tuple[float, ...] = ()
    aggregate: Aggregate = "sum"


@storing("zrangestore", subjects=stored, log=243)
class ZRangeStore(NamedTuple):
    """ZRANGESTORE: copies a range of a sorted set into a key.

    `keys` are the destination and the source. The other fields are those of `ZRange`.
    """

    keys: tuple[Name, Name]
    low: RangeEnd
    high: RangeEnd
    is_reversed: bool = False
    offset: I64 = 0
    limit: I64 = -1
