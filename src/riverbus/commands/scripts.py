"""Scripts in Lua. No replica runs a script from the log: that has the commands that it carried out, and its reply."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import U64, Count
from riverbus.commands.facts import READ, WRITE, Order, Subjects, command


def _touched(it: Eval) -> Subjects:
    access = READ if it.is_read_only else READ | WRITE
    return Subjects(tuple([(key, access) for key in it.keys]))


@command(order=Order.ALONE, subjects=_touched, cost_us=20)
class Eval(NamedTuple):
    """EVAL, EVALSHA, EVAL_RO, EVALSHA_RO (`command`). `script` is the text, or with EVALSHA its digest.

    `keys` are as the client has named them, in whatever database.
    """

    script: bytes
    keys: tuple[bytes, ...]
    arguments: tuple[bytes, ...]
    command: str = "eval"
    database: int = 0

    @property
    def is_read_only(self) -> bool:
        return self.command.endswith("_ro")


@command("", log=203, level=10, work=lambda _: 0, frees_space=True)
class ScriptReplies(NamedTuple):
    """Ends a transaction with the effects of scripts that other nodes have sent to the leader. It changes nothing.

    Each of `replies` has the origin and the number of a request, and the encoded reply of each of its scripts.
    """

    replies: tuple[tuple[U64, U64, tuple[bytes, ...]], ...]


@command("", log=220, level=11)
class ScriptStore(NamedTuple):
    """Adds a script to the table in shard 0. Reply: its digest, or an error if the table is full.

    It was loaded after so many `flushes`. If another one has followed, that has removed it, and nothing is stored.
    """

    script: bytes
    flushes: Count


@command("", log=221, level=11, frees_space=True)
class ScriptsClear(NamedTuple):
    """Empties the table in shard 0. Reply: the number of this flush."""


@command("script|load", Order.ALONE)
class ScriptLoad(NamedTuple):
    """Reply: the script's digest."""

    script: bytes


@command("script|exists", Order.ALONE)
class ScriptExists(NamedTuple):
    digests: tuple[bytes, ...]


@command("script|flush", Order.ALONE)
class ScriptFlush(NamedTuple): ...


@command("script|kill")
class ScriptKill(NamedTuple): ...
