"""The parsers that hashes, sets and sorted sets share: of scans and of random picks."""

from __future__ import annotations

from collections.abc import Callable

from riverbus.commands import Command
from riverbus.commands.bounds import I64_MAX
from riverbus.limits import REPEATED_PICKS_MAX
from riverbus.wire.redis.keys import scan_cursor, with_scan_options
from riverbus.wire.redis.parsing import SYNTAX_ERROR, CommandError, LimitError, checked_channel, in_range
from riverbus.wire.redis.row import Parse

SCAN_USAGE = "<key> <cursor> [MATCH <pattern>] [COUNT <count>]"


def parse_scan_of(command: Callable[[bytes, int], Command]) -> Parse:
    return lambda args: with_scan_options(command(checked_channel(args[1]), scan_cursor(args[2])), args[3:])


def parse_picks(args: list[bytes], option: bytes | None = None) -> tuple[bytes, int | None, bool]:
    """key [count [option]]"""
    if len(args) == 2:
        return checked_channel(args[1]), None, False
    if option is None and len(args) > 3:
        raise CommandError(SYNTAX_ERROR)
    count = in_range(args[2], -I64_MAX, f"ERR value is out of range, value must between {-I64_MAX} and {I64_MAX}")
    has_option = len(args) > 3
    if has_option and (len(args) > 4 or args[3].upper() != option):
        raise CommandError(SYNTAX_ERROR)
    if has_option and abs(count) > I64_MAX // 2:
        raise CommandError("ERR value is out of range")
    if -count > REPEATED_PICKS_MAX:
        raise LimitError(f"ERR value is out of range: the limit of a negative count is {-REPEATED_PICKS_MAX}")
    return checked_channel(args[1]), count, has_option
