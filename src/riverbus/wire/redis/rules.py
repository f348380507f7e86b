"""The parser of BUS.RULE, which makes a command of the arguments. Its errors name the wrong argument."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from riverbus.commands import (
    DURABILITIES,
    STORAGE_CLASSES,
    STREAM_MODES,
    BusRuleGet,
    BusRuleList,
    BusRuleOfApp,
    Command,
    RuleDel,
    RuleSet,
    RuleSetStorage,
    RuleSetStreams,
)
from riverbus.limits import MESSAGE_BYTES_MAX, PUBLISH_WINDOW_MS_MAX, PUBLISH_WINDOW_MS_MIN
from riverbus.units import parse_bytes, parse_duration
from riverbus.wire.redis.makers import NO_CONTAINER, always, container, row
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    checked_pattern,
    options_of,
    text_of,
)

_LIMIT_MAX = 2**62  # core/model/rules.py UNLIMITED
_BARE = re.compile(rb"[0-9]{1,18}")


class _Units(NamedTuple):
    examples: str
    parse: Callable[[str], int]


# As everywhere in a command, case does not matter: `1gb` is `1GB`, and `5M` is `5m`.
_TIMES = _Units("ms s m h d", lambda text: parse_duration(text.lower()))
_SIZES = _Units("b kib mib gib kb mb gb", lambda text: parse_bytes(text.upper()))


def parse_set(args: list[bytes]) -> Command:
    given = _given(args, _OPTIONS)
    rule = RuleSet(
        pattern=_pattern(args[2]),
        messages=_amount(given, b"COUNT", None, 0, _LIMIT_MAX),
        age_ms=_amount(given, b"AGE", _TIMES, 0, _LIMIT_MAX),
        size=_amount(given, b"BYTES", _SIZES, 0, _LIMIT_MAX),
        durability=_choice("durability", given.get(b"DURABILITY", b"quorum"), DURABILITIES),
        window_ms=_amount(given, b"WINDOW", _TIMES, PUBLISH_WINDOW_MS_MIN, PUBLISH_WINDOW_MS_MAX),
        payload=_amount(given, b"PAYLOAD", _SIZES, 0, MESSAGE_BYTES_MAX),
    )
    streams = _choice("streams", given[b"STREAMS"], STREAM_MODES) if b"STREAMS" in given else ""
    if b"STORAGE" in given:
        return _of_app(RuleSetStorage(rule, streams, _choice("storage", given[b"STORAGE"], STORAGE_CLASSES)), given)
    return _of_app(RuleSetStreams(rule, streams) if streams else rule, given)


_OPTIONS = (b"COUNT", b"AGE", b"BYTES", b"DURABILITY", b"WINDOW", b"PAYLOAD", b"STREAMS", b"STORAGE")


def parse_del(args: list[bytes]) -> Command:
    return _of_app(RuleDel(_pattern(args[2])), _given(args))


def parse_get(args: list[bytes]) -> Command:
    return BusRuleGet(_pattern(args[2]), _given(args).get(b"APP"))


def _given(args: list[bytes], options: tuple[bytes, ...] = ()) -> dict[bytes, bytes]:
    given = dict(options_of(args[3:], (b"APP", *options)))
    if len(args) != 3 + 2 * len(given):  # an option is repeated
        raise CommandError(SYNTAX_ERROR)
    return given


def _of_app(rule: RuleSet | RuleSetStreams | RuleSetStorage | RuleDel, given: dict[bytes, bytes]) -> Command:
    return BusRuleOfApp(rule, given[b"APP"]) if b"APP" in given else rule


def _pattern(argument: bytes) -> bytes:
    checked_pattern(argument)
    try:
        argument.decode()
    except UnicodeDecodeError:
        raise CommandError("ERR the pattern of a rule must be UTF-8") from None
    if not argument:
        raise CommandError("ERR the pattern of a rule must not be empty")
    return argument


def _choice(option: str, argument: bytes, words: tuple[str, ...]) -> str:
    word = text_of(argument).lower()
    if word not in words:
        known = f"{', '.join(words[:-1])} or {words[-1]}"
        raise CommandError(f"ERR {option} is {known}, not '{text_of(argument)}'")
    return word


def _amount(given: dict[bytes, bytes], option: bytes, units: _Units | None, least: int, most: int) -> int | None:
    """A number. It may have a unit if `units` has some: `10m`, `64MiB`."""
    argument = given.get(option)
    if argument is None:
        return None
    value = int(argument) if _BARE.fullmatch(argument) else None
    if value is None and units:
        with suppress(ValueError):
            value = units.parse(text_of(argument))
    if value is None:
        hint = f", with or without a unit ({units.examples})" if units else ""
        raise CommandError(f"ERR {option.decode()} is a number of 0 or more{hint}, not '{text_of(argument)}'")
    if not least <= value <= most:
        raise CommandError(f"ERR {option.decode()} is from {least} to {most}, not {value}")
    return value


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_bus = partial(row, group="bus")

RULES = container(_bus("bus.rule", -2, "", NO_CONTAINER, "0.1.0", "", "What holds for channels, by pattern."), "", [
    _bus("bus.rule|set", -3, "admin write noscript", parse_set, "0.1.0", "O(N) over the rules",
         "Set a rule for the channels that match; what is left out is as in the configuration's [history].",
         "<pattern> [APP <id>] [COUNT <n>] [AGE <time>] [BYTES <size>] [DURABILITY quorum|memory|none] "
         "[WINDOW <time>] [PAYLOAD <size>] [STREAMS shared|apart] [STORAGE memory|disk]"),
    _bus("bus.rule|del", -3, "admin write noscript", parse_del, "0.1.0", "O(N) over the rules",
         "Delete the rule that was set for exactly this pattern.", "<pattern> [APP <id>]"),
    _bus("bus.rule|get", -3, "admin noscript", parse_get, "0.1.0", "O(N) over the rules",
         "The rule that was set for exactly this pattern.", "<pattern> [APP <id>]"),
    _bus("bus.rule|list", 2, "admin noscript", always(BusRuleList()), "0.1.0", "O(N) over the rules",
         "All rules; the first whose pattern matches a channel holds for it."),
])
