"""The grammar of arguments. A command declares its arguments and options, and the loops here read them.

    _CLAIM = Options(Option("COUNT <count>", "limit", at_least(1, "ERR ...")), Option("JUSTID", "just_id"))
    _CLAIM.read([b"justid", b"COUNT", b"5"], 0)  # {"just_id": True, "limit": 5}
    _CLAIM.usage                                 # "[COUNT <count>] [JUSTID]"

As in Redis, options come in any order and any case, and the last of a repeated option counts. They are read from left
to right, so the first wrong one gives the error. Rules that involve several options are left to the command's parser.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Any, TypeAlias

from riverbus.commands import Command
from riverbus.wire.redis.parsing import SYNTAX_ERROR, CommandError, integer, text_of, wrong_arity, wrong_subcommand_use

Parse: TypeAlias = Callable[[list[bytes]], Command]
Reader: TypeAlias = Callable[[Any], object]  # makes a field's value of an argument, or raises CommandError
Size: TypeAlias = Callable[[list[bytes], int], int]  # how many values an option has, if they begin at this index
Unknown: TypeAlias = Callable[[list[bytes], int], CommandError]  # the error for the argument at this index


@dataclass(frozen=True, slots=True)
class Option:
    """`form` is the option as HELP shows it: a keyword, and one word for each value, as in `LIMIT <offset> <count>`.

    An option without values gives True. If it has alternatives, as in `BYSCORE|BYLEX`, it gives the chosen one in lower
    case. `read` gets a single value as bytes. It gets a list if there are several, or if `size` counts them.
    """

    form: str
    field: str = ""  # by default the keyword in lower case. Options that share a field replace each other
    read: Reader | None = None  # None: the values stay as they are
    _: KW_ONLY
    size: Size | None = None  # for a varying number of values; `form` then shows the fewest
    is_once: bool = False  # once its field is set, it counts as an unknown word
    if_repeated: str = ""  # the error if its field is set already
    if_incomplete: str = ""  # the error if values are missing; by default it counts as an unknown word


class Options:
    """The options of one command. An unknown word is an error, or with `rest` begins a list in the field so named."""

    def __init__(self, *options: Option, unknown: Unknown | None = None, rest: str = "") -> None:
        self.usage = " ".join(f"[{option.form}]" for option in options)
        self._unknown, self._rest = unknown, rest
        self._by_keyword: dict[bytes, tuple[Option, str, int, object]] = {}  # field, number of values, value if none
        for option in options:
            keywords, *values = option.form.split()
            for keyword in keywords.split("|"):
                field, flag = option.field or keyword.lower(), keyword.lower() if "|" in keywords else True
                self._by_keyword[keyword.encode()] = option, field, len(values), flag

    def read(self, args: list[bytes], at: int) -> dict[str, Any]:
        """The options in `args[at:]`, by field. Raises CommandError."""
        given: dict[str, Any] = {}
        end = len(args)
        while at < end and (known := self._by_keyword.get(args[at].upper())):
            option, field, count, value = known
            if at + count >= end:
                if option.if_incomplete:
                    raise CommandError(option.if_incomplete)
                break
            if field in given and option.is_once:
                break
            if field in given and option.if_repeated:
                raise CommandError(option.if_repeated)
            at += 1
            if option.size is not None:
                count = option.size(args, at)
            if count:
                value = args[at] if count == 1 and option.size is None else args[at : at + count]
            given[field] = value if option.read is None else option.read(value)
            at += count
        if self._rest:
            given[self._rest] = args[at:]
        elif at < end:
            raise CommandError(SYNTAX_ERROR) if self._unknown is None else self._unknown(args, at)
        return given


def wrong_use(args: list[bytes], at: int) -> CommandError:
    return wrong_subcommand_use(args)


def wrong_count(args: list[bytes], at: int) -> CommandError:
    return wrong_arity(args[0].lower().decode())


class Arguments:
    """A command that needs no parser of its own: each reader makes one of its first fields from one argument.

    The arguments behind these are `options`, or they make one more field: `rest` reads each of them into a tuple,
    `tail` reads their list, or `optional` reads the only one. `fixed` gives further fields.

    As in Redis, an optional argument is checked first. `too_many` is the error for another one, by default of syntax.
    """

    def __init__(
        self,
        kind: Callable[..., Command],
        *readers: Reader,
        rest: Reader | None = None,
        tail: Reader | None = None,
        optional: Reader | None = None,
        too_many: Unknown | None = None,
        options: Options | None = None,
        **fixed: object,
    ) -> None:
        self._kind, self._readers, self._options, self._fixed = kind, readers, options, fixed
        self._tail = tail if rest is None else lambda arguments: tuple(map(rest, arguments))
        self._optional, self._too_many = optional, too_many
        self.sample = kind(*[b""] * (len(readers) + (self._tail is not None)), **fixed)  # shows its type and name

    def parser(self, first: int) -> Parse:
        """`first` is the index of the first argument behind the command's name."""
        end = first + len(self._readers)
        readers = list(enumerate(self._readers, first))
        make = partial(self._kind, **self._fixed) if self._fixed else self._kind

        def parse(args: list[bytes]) -> Command:
            if self._optional is not None and len(args) > end + 1:
                raise CommandError(SYNTAX_ERROR) if self._too_many is None else self._too_many(args, end + 1)
            last = () if self._optional is None or len(args) == end else (self._optional(args[end]),)
            values = [read(args[at]) for at, read in readers]
            if self._tail is not None:
                values.append(self._tail(args[end:]))
            values += last
            return make(*values) if self._options is None else make(*values, **self._options.read(args, end))

        return parse


def at_least(least: int, error: str) -> Callable[[bytes], int]:
    """Reads an integer. A text that is no integer gets the same error as a number that is too small."""
    return lambda argument: integer(argument, error, least)


def one_of(*words: str) -> Callable[[bytes], str]:
    """Reads one of these lower-case words, in any case."""
    by_argument = {word.encode(): word for word in words}

    def read(argument: bytes) -> str:
        if (word := by_argument.get(argument.lower())) is None:
            raise CommandError(SYNTAX_ERROR)
        return word

    return read


def counted(not_positive: str, too_few: str) -> Size:
    """Returns a function that sizes a count with its values, as in `IDS <numids> <id> ...`. The texts are errors."""

    def size(args: list[bytes], at: int) -> int:
        count = 1 + integer(args[at], not_positive, at_least=1)
        if at + count > len(args):
            raise CommandError(too_few)
        return count

    return size


def quoting(error: str) -> Unknown:
    """An error that ends with the unknown word."""
    return lambda args, at: CommandError(f"{error} '{text_of(args[at])}'")
