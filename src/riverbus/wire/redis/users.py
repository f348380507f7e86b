"""The ACL commands: their parsers, which make a command of the arguments, and their rows of the table.

No password gets any further than this file: a parsed SETUSER has digests. Questions about commands are answered from
the command table, which is passed in (`Rows`).
"""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered, Described, Unwatch
from riverbus.commands.users import KEY_FIRST, without_password
from riverbus.messages import ErrorReply
from riverbus.wire.redis.grammar import Arguments, Parse, wrong_use
from riverbus.wire.redis.introspection import Rows, all_rows, find_for, names_in
from riverbus.wire.redis.parsing import CommandError, in_range, integer, text_of, wrong_arity, wrong_subcommand_use
from riverbus.wire.redis.row import ADMIN, ANY_TIME, CommandRow, container, row

NO_ACL_FILE = ErrorReply(
    "ERR This Riverbus instance is not configured to use an ACL file in this way. Users that ACL SETUSER makes are "
    "kept by the cluster itself. `riverbus config reload` reads those of the configuration and of acl.file again."
)
GENPASS_BITS_MAX = 4096


def _log_count(argument: bytes) -> int | None:
    return None if argument.upper() == b"RESET" else max(0, integer(argument))


def _digits(argument: bytes) -> int:
    """The hexadecimal digits for so many bits."""
    error = "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to"
    return (in_range(argument, 1, f"{error} {GENPASS_BITS_MAX}", GENPASS_BITS_MAX) + 3) // 4


def parse_cat(rows: Rows, args: list[bytes]) -> Answered | Described:
    """ACL CAT [category]"""
    if len(args) > 3:
        raise wrong_subcommand_use(args)
    if len(args) == 2:
        return Answered(list(commands.ACL_CATEGORIES), "acl|cat")
    category = text_of(args[2]).lower()
    if category not in commands.ACL_CATEGORIES:
        raise CommandError(f"ERR Unknown category '{text_of(args[2])}'")
    return Described(names_in, (rows, category), "acl|cat")


def parse_dryrun(rows: Rows, command_of: Parse, args: list[bytes]) -> commands.AclDryRun:
    """ACL DRYRUN user command [arg ...]"""
    asked = args[3:]
    row = find_for(rows, asked)
    if row is not None and row.takes(len(asked)):
        return commands.AclDryRun(args[2], command_of(asked), None)
    wrong = f"ERR Command '{text_of(asked[0])}' not found" if row is None else str(wrong_arity(row.name))
    return commands.AclDryRun(args[2], Unwatch(), ErrorReply(wrong))


def categories_of(rows: Rows) -> dict[str, frozenset[str]]:
    """The categories of each command by its full name. The core needs them and does not know this table."""
    return {
        one.name: frozenset([category[1:] for category in one.acl_categories] + [KEY_FIRST] * (one.keys[0] == 1))
        for one in all_rows(rows)
    }


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_server = partial(row, group="server")

def acl_rows(rows: Rows, command_of: Parse) -> CommandRow:
    """`rows` and `command_of` are those of table.py."""
    return container(_server, "acl", "6.0.0", "Users, and what they may do.", [
        _server(partial(parse_cat, rows), ANY_TIME, "6.0.0", "O(N) over the commands",
                "The categories of commands, or the commands of one.", "[<category>]", name="acl|cat"),
        _server(Arguments(commands.AclDelUser, rest=bytes), ADMIN, "6.0.0", "O(1) for each user",
                "Delete users; their connections are closed.", "<username> [<username> ...]"),
        _server(partial(parse_dryrun, rows, command_of), ADMIN, "7.0.0", "O(1)", "May a user run a command?",
                "<username> <command> [<arg> ...]"),
        _server(Arguments(commands.AclGenPass, optional=_digits, too_many=wrong_use), ANY_TIME, "6.0.0", "O(1)",
                "A random password, in hexadecimal digits.", "[<bits>]"),
        _server(Arguments(commands.AclGetUser, bytes), ADMIN, "6.0.0", "O(1)", "The rules of a user.", "<username>"),
        _server(commands.AclList(), ADMIN, "6.0.0", "O(N) over the users", "All users' rules, one line each."),
        _server(Answered(NO_ACL_FILE, "acl|load"), ADMIN, "6.0.0", "O(1)", "Refused: use `riverbus config reload`."),
        _server(Arguments(commands.AclLog, optional=_log_count, too_many=wrong_use), ADMIN, "6.0.0",
                "O(N) over the entries returned", "What this node refused lately, and whom.", "[<count> | RESET]"),
        _server(Answered(NO_ACL_FILE, "acl|save"), ADMIN, "6.0.0", "O(1)",
                "Refused: the cluster stores its users itself."),
        _server(Arguments(commands.AclSetUser, bytes, rest=without_password), ADMIN, "6.0.0", "O(N) over the rules",
                "Make or change a user, on all nodes.", "<username> [<rule> ...]"),
        _server(commands.AclUsers(), ADMIN, "6.0.0", "O(N) over the users", "The names of all users."),
        _server(commands.AclWhoAmI(), ANY_TIME, "6.0.0", "O(1)", "The user of this connection."),
    ])
