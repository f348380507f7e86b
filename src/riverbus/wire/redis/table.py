"""The table of all commands, and `parse`, which makes a command of its arguments. `command_of` is `parse` with a cache.

Names, numbers of arguments, flags and keys are those of Redis 7.2, because clients plan by them. The answers of
COMMAND, and the errors for a wrong name or number of arguments, follow from the rows. A command without a row does not
exist.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from riverbus import commands
from riverbus._native import Templates
from riverbus.commands import FACTS, Answered, Command, Order
from riverbus.commands.unsupported import FEATURES
from riverbus.limits import CHANNEL_BYTES_MAX, COSTLY_ARGS_MAX, MESSAGE_BYTES_MAX
from riverbus.messages import XADD, ErrorReply
from riverbus.wire.redis import introspection
from riverbus.wire.redis.algebra import ALGEBRA
from riverbus.wire.redis.bitmaps import BITMAPS
from riverbus.wire.redis.channels import CHANNELS
from riverbus.wire.redis.collections import HASHES, SETS
from riverbus.wire.redis.connection import CONNECTION
from riverbus.wire.redis.functions import FUNCTION
from riverbus.wire.redis.grammar import Parse
from riverbus.wire.redis.groups import GROUPS
from riverbus.wire.redis.keys import KEYS, STRINGS
from riverbus.wire.redis.lists import LISTS
from riverbus.wire.redis.outboxes import OUTBOX
from riverbus.wire.redis.parsing import RESERVED_PREFIX, CommandError, LimitError, text_of, wrong_arity
from riverbus.wire.redis.pops import POPS
from riverbus.wire.redis.pubsub import BUS, PUBSUB
from riverbus.wire.redis.row import CommandRow
from riverbus.wire.redis.rules import RULES
from riverbus.wire.redis.scripts import SCRIPTS
from riverbus.wire.redis.server import SERVER, command_rows
from riverbus.wire.redis.sorted_sets import SORTED_SETS
from riverbus.wire.redis.streams import STREAMS
from riverbus.wire.redis.topology import TOPOLOGY
from riverbus.wire.redis.transactions import TRANSACTIONS
from riverbus.wire.redis.users import acl_rows
from riverbus.wire.redis.writers import WRITERS

ROWS: dict[bytes, CommandRow] = {}  # by lower-case name, in the order of COMMAND LIST; filled below
_UNKNOWN_ARGS_BYTES_MAX = 128  # so much of an unknown command is repeated in its error
_NO_AUTH = ErrorReply("NOAUTH Authentication required.")
_ARITY_IN_SCRIPT = ErrorReply("ERR Wrong number of args calling Redis command from script")
_NOT_IN_SCRIPT = ErrorReply("ERR This Redis command is not allowed from script")
_WRITE_IN_SCRIPT = ErrorReply("ERR Write commands are not allowed from read-only scripts.")
# They take more than COSTLY_ARGS_MAX arguments: they are applied in steps, or the crate does their work.
_TAKE_MANY = {"del", "unlink", "xack", "xdel", "eval", "evalsha", "eval_ro", "evalsha_ro", "fcall", "fcall_ro"}
_TAKE_MANY |= {"hset", "hmset", "hdel", "sadd", "srem", "zadd", "zrem", "lpush", "rpush"}


class _TemplateLimits(NamedTuple):
    """A command beyond these bypasses the cache."""

    reserved_prefix: bytes = RESERVED_PREFIX
    key_bytes: int = CHANNEL_BYTES_MAX
    value_bytes: int = MESSAGE_BYTES_MAX
    arguments: int = COSTLY_ARGS_MAX
    options_bytes: int = 128
    templates: int = 256  # for each row; one more empties that row's cache


def parse(args: list[bytes], *, is_authenticated: bool = True) -> Command:
    """Parses one command, which has at least a name. It never raises: an error becomes `Answered`.

    If the client has not logged in and may not use the command, only its name and arity are checked.
    """
    row = ROWS.get(args[0].lower())
    if row is None:
        return Answered(ErrorReply(f"ERR unknown command {_beginning_of(args)}"))
    if row.subcommands and len(args) > 1:
        container = row.name.upper()
        row = row.subcommands.get(args[1].lower())
        if row is None:
            return Answered(ErrorReply(f"ERR unknown subcommand '{text_of(args[1])}'. Try {container} HELP."))
    if not row.takes(len(args)):
        wrong = str(wrong_arity(row.name))
        return commands.Exec(wrong) if row.name == "exec" else Answered(ErrorReply(wrong))
    if not is_authenticated and "no_auth" not in row.flags and row.name != "exec":
        return Answered(_NO_AUTH, row.name)
    if len(args) > COSTLY_ARGS_MAX and row.name not in _TAKE_MANY:
        too_many = f"ERR command of {len(args)} arguments, the limit for '{row.name}' is {COSTLY_ARGS_MAX}"
        return Answered(ErrorReply(too_many), row.name, True)
    try:
        return row.parse(args)
    except CommandError as error:
        return Answered(ErrorReply(str(error)), row.name, isinstance(error, LimitError))


def parse_in_script(args: list[bytes], is_read_only: bool) -> Command:
    """Parses a command that a script calls; EVAL_RO and EVALSHA_RO are read-only. A refusal becomes `Answered`, too."""
    row = introspection.find_for(ROWS, args)
    if row is None:
        return Answered(ErrorReply(f"ERR Unknown Redis command called from script: {_beginning_of(args)}".rstrip()))
    if not row.takes(len(args)):
        return Answered(_ARITY_IN_SCRIPT, row.name)
    if "noscript" in row.flags:
        return Answered(_NOT_IN_SCRIPT, row.name)
    command = parse(args)
    if is_read_only and FACTS[type(command)].order is Order.WRITE:
        return Answered(_WRITE_IN_SCRIPT, row.name)
    if type(command) is commands.Publish and command.kind == XADD:
        return commands.XAdd(command.channel, command.payloads[0])  # a script's entries don't travel as messages
    return command


def command_to_check(args: list[bytes]) -> Command | ErrorReply:
    """The command that `redis.acl_check_cmd` asks about. Its values may be left out, as in `SET key`."""
    row = introspection.find_for(ROWS, args)
    if row is None:
        return ErrorReply("ERR Invalid command passed to redis.acl_check_cmd()")
    command = command_of(args + [b"1"] * (abs(row.arity) - len(args)))
    if isinstance(command, Answered) and isinstance(command.reply, ErrorReply):
        return command.reply  # its keys and channels are not known
    return command


def may_be_shown(args: list[bytes], command: Command) -> bool:
    """May MONITOR show it? It hides commands that cannot run, those of admins, and those with a password."""
    row = introspection.find_for(ROWS, args)
    if row is None or (isinstance(command, Answered) and not command.command):
        return False
    return "admin" not in row.flags and row.name not in ("auth", "hello")


def _beginning_of(args: list[bytes]) -> str:
    """The beginning of an unknown command, as Redis shows it, and the missing feature if Redis has the command."""
    beginning = ""
    for arg in args[1:]:
        if len(beginning) >= _UNKNOWN_ARGS_BYTES_MAX:
            break
        beginning += f"'{text_of(arg, _UNKNOWN_ARGS_BYTES_MAX - len(beginning))}' "
    name = text_of(args[0])
    if feature := FEATURES.get(name.lower()):
        beginning += f"(Riverbus does not support {feature})"
    return f"'{name}', with args beginning with: {beginning}"


_TABLE: list[CommandRow] = [
    *CONNECTION,
    acl_rows(ROWS, parse),
    command_rows(ROWS),
    *SERVER,
    *PUBSUB,
    *STREAMS,
    *GROUPS,
    *KEYS,
    *STRINGS,
    *BITMAPS,
    *HASHES,
    *SETS,
    *SORTED_SETS,
    *ALGEBRA,
    *LISTS,
    *POPS,
    *TRANSACTIONS,
    *TOPOLOGY,
    *SCRIPTS,
    FUNCTION,
    *BUS,
    *CHANNELS,
    *WRITERS,
    RULES,
    OUTBOX,
]

for _one in _TABLE:
    assert _one.name.encode() not in ROWS
    ROWS[_one.name.encode()] = _one


def _cached(parser: Parse) -> Parse:
    layouts = [(name, row.layout) for name, row in ROWS.items() if row.layout is not None]
    return Templates(layouts, parser, commands.Publish, _TemplateLimits())


command_of = _cached(parse)
SCRIPT_PARSERS = (
    _cached(partial(parse_in_script, is_read_only=False)),
    _cached(partial(parse_in_script, is_read_only=True)),
)
