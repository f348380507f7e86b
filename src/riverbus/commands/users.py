"""Commands about users and their rights (ACL ...).

AclSetUser and AclDelUser are replicated in shard 0, so their fields never change: new ones are added at the end and
have a default.
"""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from riverbus.commands.bounds import Value
from riverbus.commands.facts import Command, Order, command
from riverbus.messages import Reply

KEY_FIRST = "key first"  # marks, among its categories, a command whose first argument is a key. No rule can name it
ACL_CATEGORIES = (
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
)  # in the order of ACL CAT


def without_password(rule: bytes) -> bytes:
    """Replaces the rules `>secret` and `<secret` by those that add or remove its digest."""
    if rule[:1] in (b">", b"<"):
        return (b"#" if rule[:1] == b">" else b"!") + hashlib.sha256(rule[1:]).hexdigest().encode()
    return rule


@command("acl|whoami")
class AclWhoAmI(NamedTuple): ...


@command("acl|users", Order.READ)
class AclUsers(NamedTuple): ...


@command("acl|list", Order.READ)
class AclList(NamedTuple): ...


@command("acl|getuser", Order.READ)
class AclGetUser(NamedTuple):
    name: bytes


@command("acl|genpass")
class AclGenPass(NamedTuple):
    digits: int = 64  # hexadecimal


@command("acl|log", cost_us=500)
class AclLog(NamedTuple):
    limit: int | None = 10  # None: RESET


@command("acl|dryrun", Order.READ, cost_us=500)
class AclDryRun(NamedTuple):
    """ACL DRYRUN: asks whether `user` may run `command`.

    `wrong` says what is wrong with the command itself, if there is such a user.
    """

    user: bytes
    command: Command
    wrong: Reply | None


# --- replicated -------------------------------------------------------------------------------------------------------


@command("acl|setuser", Order.WRITE, log=45, is_followed=True)
class AclSetUser(NamedTuple):
    """ACL SETUSER, on shard 0. The rules are in order. Passwords are digests with `#` or `!`, not text."""

    name: Value
    rules: tuple[Value, ...]


@command("acl|deluser", Order.WRITE, log=46, frees_space=True, is_followed=True)
class AclDelUser(NamedTuple):
    """ACL DELUSER, on shard 0. Reply: how many of the users existed."""

    names: tuple[Value, ...]
