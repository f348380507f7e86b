"""MULTI, EXEC, WATCH; and what a transaction on keys is in the log."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from riverbus.commands.bounds import Count, Name
from riverbus.commands.facts import EXISTS, FACTS, Command, Order, command
from riverbus.features import LARGE_WRITES

# No key has one of these stamps, so their transactions do nothing. They are signals (core/sessions/watch_turns.py).
WATCH_RESERVES, WATCH_AWAITS, WATCH_RELEASES = (b"\xff" * 16 + letter for letter in (b"r", b"a", b"e"))


@command("multi", is_immediate=True)
class Multi(NamedTuple): ...


@command("exec", Order.ALONE, is_immediate=True)
class Exec(NamedTuple):
    refusal: str = ""  # what is wrong with it: the transaction ends all the same


@command("discard", is_immediate=True)
class Discard(NamedTuple): ...


@command("watch", Order.ALONE, keys=EXISTS, is_immediate=True)
class Watch(NamedTuple):
    keys: tuple[bytes, ...]


@command("unwatch")
class Unwatch(NamedTuple): ...


@command("", log=41, work=lambda _: 0)
class Transaction(NamedTuple):
    """MULTI ... EXEC on keys of one shard, as one operation. Reply: an array with one reply each, or NULL_ARRAY.

    `watched`: (key, `StateMachine.version` of it when WATCH came). If one of them has changed, nothing is done. A
    Publish of n payloads gives n replies; where it asks for receivers each is a `Receivers`, which the origin replaces.

    From level 6 on the reply may be an error, and then nothing is done either (core/state/admission.py). The fields
    with defaults need that level.
    """

    watched: tuple[tuple[Name, Count], ...]
    commands: tuple[NamedTuple, ...]
    expected: tuple[Count, ...] = ()  # for each write of a script, a digest of the result that the script was given
    ignores_memory: bool = False  # it is the rest of an operation that other shards have admitted
    stamps: tuple[tuple[Name, Name], ...] = ()  # from level 7 on: a script's keys, see core/state/drafts/stamps.py
    time_ms: Count = 0  # the time at which the script ran; below level 12 only with `stamps`
    drafted_for: Count = 0  # from level 11 on: it has the effects of scripts that ran just before this index
    earlier_reply_bytes: Count = 0  # from level 11 on: what other shards or its node take from the reply limit
    function_stamps: tuple[bytes, ...] = ()  # from level 12 on: it conflicts if one is gone (core/model/libraries.py)
    allows_oom: bool = False  # from level 12 on: it has the writes of scripts with that flag
    is_sequence: bool = False  # from level 15 on: it is not atomic, and may stop early (core/state/logged_sequences.py)


@command("", log=210, level=LARGE_WRITES, work=lambda _: 0)
class LongTransaction(NamedTuple):
    """A `Transaction` in parts, which are decoded and applied one a turn (core/state/long_transactions.py).

    The route makes it. Its reply is that of the `Transaction`.
    """

    parts: tuple[bytes, ...]
    frees_space: bool = False  # so that a leader with a full disk need not decode the parts


class Receivers(NamedTuple):
    """In a reply, in place of the number of subscribers that a message is delivered to."""

    channel: bytes
    kind: int


def argument_work(commands: Iterable[Command]) -> int:
    """Returns the work that the arguments of these commands show, whatever is stored."""
    work = 0
    for each in commands:
        if type(each) is Transaction:
            work += argument_work(each.commands)
        else:
            work_of = FACTS[type(each)].work
            work += 1 if work_of is None else work_of(each)
    return work
