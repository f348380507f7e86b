"""The ACL commands: their parsers, which make a command of the arguments, and their rows of the table.

No password gets any further than this file: a parsed SETUSER has digests. Questions about commands are answered from
the command table, which is passed in (`Rows`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import partial

from riverbus import commands
from riverbus.commands import Answered, Command, Described, Unwatch
from riverbus.commands.users import KEY_FIRST
from riverbus.messages import ErrorReply
from riverbus.wire.redis.grammar import Arguments
from riverbus.wire.redis.introspection import Rows, find_for, names_in
from riverbus.wire.redis.makers import always, container, row
from riverbus.wire.redis.parsing import (
    CommandError,
    integer,
    text_of,
    wrong_arity,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import CommandRow

NO_ACL_FILE = ErrorReply(
    "ERR This Riverbus instance is not configured to use an ACL file in this way. Users that ACL SETUSER makes are "
    "kept by the cluster itself. `riverbus config reload` reads those of the configuration and of acl.file again."
)
GENPASS_BITS, GENPASS_BITS_MAX = 256, 4096
LOG_COUNT = 10


def _without_password(rule: bytes) -> bytes:
    """Replaces `>secret` and `<secret` by the digest to add or remove. core/access/rules.py reads these."""
    if rule[:1] in (b">", b"<"):
        return (b"#" if rule[:1] == b">" else b"!") + hashlib.sha256(rule[1:]).hexdigest().encode()
    return rule


def parse_log(args: list[bytes]) -> Command:
    """ACL LOG [count | RESET]"""
    if len(args) > 3:
        raise wrong_subcommand_use("acl", args[1])
    if len(args) == 2:
        return commands.AclLog(LOG_COUNT)
    if args[2].upper() == b"RESET":
        return commands.AclLog(None)
    return commands.AclLog(max(0, integer(args[2])))


def parse_genpass(args: list[bytes]) -> Command:
    """ACL GENPASS [bits]"""
    if len(args) > 3:
        raise wrong_subcommand_use("acl", args[1])
    bits = GENPASS_BITS if len(args) == 2 else integer(args[2])
    if not 0 < bits <= GENPASS_BITS_MAX:
        raise CommandError(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to "
            f"{GENPASS_BITS_MAX}"
        )
    return commands.AclGenPass((bits + 3) // 4)


def parse_cat(rows: Rows, args: list[bytes]) -> Command:
    """ACL CAT [category]"""
    if len(args) > 3:
        raise wrong_subcommand_use("acl", args[1])
    if len(args) == 2:
        return Answered(list(commands.ACL_CATEGORIES), "acl|cat")
    category = text_of(args[2]).lower()
    if category not in commands.ACL_CATEGORIES:
        raise CommandError(f"ERR Unknown category '{text_of(args[2])}'")
    return Described(names_in, (rows, category), "acl|cat")


def parse_dryrun(rows: Rows, command_of: Callable[[list[bytes]], Command], args: list[bytes]) -> Command:
    """ACL DRYRUN user command [arg ...]"""
    asked = args[3:]
    row = find_for(rows, asked)
    if row is None:
        wrong: ErrorReply | None = ErrorReply(f"ERR Command '{text_of(asked[0])}' not found")
    elif not row.takes(len(asked)):
        wrong = ErrorReply(str(wrong_arity(row.name)))
    else:
        wrong = None
    return commands.AclDryRun(args[2], Unwatch() if wrong else command_of(asked), wrong)


def categories_of(rows: Rows) -> dict[str, frozenset[str]]:
    """The categories of each command by its full name. The core needs them and does not know this table."""
    everything = [one for row in rows.values() for one in (row, *row.subcommands.values())]
    return {
        one.name: frozenset([category[1:] for category in one.acl_categories] + [KEY_FIRST] * (one.keys[0] == 1))
        for one in everything
    }


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_FREE = "noscript loading stale"
_ADMIN = "admin " + _FREE
_server = partial(row, group="server")

def acl_rows(rows: Rows, command_of: Callable[[list[bytes]], Command]) -> CommandRow:
    """`rows` and `command_of` are those of table.py."""
    return container(_server, "acl", "6.0.0", "Users, and what they may do.", [
        _server("acl|cat", _FREE, partial(parse_cat, rows), "6.0.0", "O(N) over the commands",
                "The categories of commands, or the commands of one.", "[<category>]"),
        _server("acl|deluser", _ADMIN, Arguments(commands.AclDelUser, rest=bytes), "6.0.0", "O(1) for each user",
                "Delete users; their connections are closed.", "<username> [<username> ...]"),
        _server("acl|dryrun", _ADMIN, partial(parse_dryrun, rows, command_of), "7.0.0", "O(1)",
                "May a user run a command?", "<username> <command> [<arg> ...]"),
        _server("acl|genpass", _FREE, parse_genpass, "6.0.0", "O(1)", "A random password, in hexadecimal digits.",
                "[<bits>]"),
        _server("acl|getuser", _ADMIN, Arguments(commands.AclGetUser, bytes), "6.0.0", "O(1)", "The rules of a user.",
                "<username>"),
        _server("acl|list", _ADMIN, always(commands.AclList()), "6.0.0", "O(N) over the users",
                "All users' rules, one line each."),
        _server("acl|load", _ADMIN, always(Answered(NO_ACL_FILE, "acl|load")), "6.0.0", "O(1)",
                "Refused: use `riverbus config reload`."),
        _server("acl|log", _ADMIN, parse_log, "6.0.0", "O(N) over the entries returned",
                "What this node refused lately, and whom.", "[<count> | RESET]"),
        _server("acl|save", _ADMIN, always(Answered(NO_ACL_FILE, "acl|save")), "6.0.0", "O(1)",
                "Refused: the cluster stores its users itself."),
        _server("acl|setuser", _ADMIN, Arguments(commands.AclSetUser, bytes, rest=_without_password), "6.0.0",
                "O(N) over the rules", "Make or change a user, on all nodes.", "<username> [<rule> ...]"),
        _server("acl|users", _ADMIN, always(commands.AclUsers()), "6.0.0", "O(N) over the users",
                "The names of all users."),
        _server("acl|whoami", _FREE, always(commands.AclWhoAmI()), "6.0.0", "O(1)", "The user of this connection."),
    ])
