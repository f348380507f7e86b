"""Scripts in Lua. No replica runs a script from the log: that has the commands that it carried out, and its reply."""

from __future__ import annotations

from typing import Annotated, Literal, NamedTuple, TypeAlias

from msgspec import Meta

from riverbus.commands.bounds import U64, Count
from riverbus.commands.facts import READ, WRITE, Command, Order, Reach, Subjects, command
from riverbus.features import DEFERRED_READS, DRAFTED_SCRIPTS, FORWARDED_SCRIPTS, LOADED_SCRIPTS, PIPELINES
from riverbus.limits import DATABASES


def _touched(it: Eval) -> Subjects:
    access = READ if it.is_read_only else READ | WRITE
    return Subjects(tuple([(key, access) for key in it.keys]))


@command(order=Order.ALONE, subjects=_touched, cost_us=20, reach=Reach.NONE)
class Eval(NamedTuple):
    """EVAL, EVALSHA, FCALL and their _RO forms (`command`). `script` is the text, its digest, or a function's name.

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

    @property
    def is_function(self) -> bool:
        return self.command.startswith("fcall")


Database: TypeAlias = Annotated[int, Meta(ge=0, lt=DATABASES)]
UserStamp: TypeAlias = tuple[Count, Count, bytes]  # a user's creation, its version, and a digest of its rights
# What becomes of the first step that a leader has not answered. Its node sends it again, perhaps with its source. Or it
# takes the slow path or its own way: this time, or for a while, because the leader would send it back again.
Verdict: TypeAlias = Literal["again", "with source", "slow path", "stay"]


class ScriptCall(NamedTuple):
    digest: bytes  # or from level 12 on a function's stamp (core/model/libraries.py)
    source: bytes | None  # None: the leader probably knows it
    keys: tuple[bytes, ...]
    arguments: tuple[bytes, ...]
    database: Database | None = None  # None: that of its `ScriptCalls`. This field and the next need `is_mixed`
    is_read_only: bool = False


# A `ScriptCall`, a command with stored names as in a `Transaction`, MULTI, EXEC or TIME. None: its node answers.
Step: TypeAlias = "Command | None"


@command("", log=222, level=lambda it: PIPELINES if it.is_mixed else DRAFTED_SCRIPTS)
class ScriptCalls(NamedTuple):
    """Takes a sequence of one connection to its shard's leader, which logs `ScriptAnswers` in its place.

    If the leader can't run scripts, it logs this as it is. Then the reply is None, and nothing changes.
    """

    calls: tuple[Step, ...]
    user: str
    user_stamp: UserStamp
    protocol: Literal[2, 3]
    database: Database
    awaited: tuple[bytes, ...]  # names that the scripts use without declaring them, and that were reserved
    is_mixed: bool = False  # it has other steps than scripts that may write


@command("", log=223, level=DRAFTED_SCRIPTS)
class ScriptAnswers(NamedTuple):
    """Has the encoded replies to the first steps of a `ScriptCalls`. The others have had no effect.

    A reply is empty where the client's node makes it: for MULTI, EXEC, a PUBLISH, and a step that is None. If a
    transaction has failed, MULTI has the error, and its other replies are empty.

    Reply: this command, or None if the effects at the front of its entry were not applied.
    """

    replies: tuple[bytes, ...]
    messages: Count  # that these steps have published
    verdict: Verdict
    reserved: tuple[bytes, ...]  # names for which the next script has to wait


class LoggedRead(NamedTuple):
    """A deferred read, in place of its reply. The client's node answers it (core/state/drafts/deferred_reads.py)."""

    number: Count  # unique in its entry
    position: Count  # so many of the entry's effects come before it
    command: Command


@command("", log=224, level=DEFERRED_READS)
class PartialAnswers(NamedTuple):
    """Takes the place of a `ScriptAnswers` with deferred reads. Reply: `CompletedAnswers`, or None as there."""

    replies: tuple[bytes | LoggedRead, ...]
    messages: Count
    verdict: Verdict
    reserved: tuple[bytes, ...]


@command("", log=203, level=FORWARDED_SCRIPTS, work=lambda _: 0, frees_space=True)
class ScriptReplies(NamedTuple):
    """Ends a transaction with the effects of forwarded scripts. Only release 0.3 writes it, and it changes nothing.

    Each of `replies` has the origin and the number of a request, and the encoded reply of each of its scripts.
    """

    replies: tuple[tuple[U64, U64, tuple[bytes, ...]], ...]


@command("", log=220, level=LOADED_SCRIPTS)
class ScriptStore(NamedTuple):
    """Adds a script to the table in shard 0. Reply: its digest, or an error if the table is full.

    It was loaded after so many `flushes`. If another one has followed, that has removed it, and nothing is stored.
    """

    script: bytes
    flushes: Count


@command("", log=221, level=LOADED_SCRIPTS, frees_space=True)
class ScriptsClear(NamedTuple):
    """Empties the table in shard 0. Reply: the number of this flush."""


@command("script|load", Order.ALONE)
class ScriptLoad(NamedTuple):
    """SCRIPT LOAD: compiles and keeps a script. Reply: the script's digest."""

    script: bytes


@command("script|exists", Order.ALONE)
class ScriptExists(NamedTuple):
    digests: tuple[bytes, ...]


@command("script|flush", Order.ALONE)
class ScriptFlush(NamedTuple): ...


@command("script|kill")
class ScriptKill(NamedTuple): ...
