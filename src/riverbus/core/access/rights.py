"""Compiles a user's ACL rules into `Rights`, whose `denial` method checks whether the user may run a command.

The rules are compiled for the commands that this node supports. A user with unrestricted access has no `Rights` object,
so nothing is checked.

A command is allowed if a single ACL selector permits all of it: the command's name, the required access to every key,
and every channel. An extension also needs the Redis commands that it acts as, for example PUBLISH for BUS.PUBLISH.
A pattern subscription is allowed only if the selector grants that exact pattern, or all channels.
The keys and channels come from the command's metadata (commands/facts.py), so commands in transactions and blocking
commands are checked in the same way as all others.

A stream can share its log with the channel of the same name, so the permissions also depend on what is stored:

- A write to a channel that modifies such a stream needs write permission for the key too, and a publish needs XADD
  (`_judge_with_streams`).
- A command on a key whose log holds published messages needs the channel too, and a read of a channel whose log holds
  stream entries needs the key too. `stored_denial` decides this for every command, from the command's `Facts.reach`.
  For example, a user with `~* resetchannels` may use the stream `jobs`, but not a consumer group that reads a channel.
  A command that can return those published messages also needs SUBSCRIBE and SSUBSCRIBE.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from riverbus import commands
from riverbus._native import GlobIndex
from riverbus.commands import (
    EXISTS,
    FACTS,
    PUBLISH_NAMES,
    READ,
    SUBSCRIBING,
    WRITE,
    Command,
    Order,
    Publish,
    Reach,
    Subjects,
    acts_as,
    is_plain,
    keys_of,
    name_in_database,
    name_of,
    stored_name,
    touched_by,
    without_database,
)
from riverbus.commands.users import KEY_FIRST
from riverbus.core.access.rules import Selector, User, bytes_of
from riverbus.limits import ACL_MEMO_BYTES_MAX, DATABASES
from riverbus.messages import ErrorReply

ALWAYS = frozenset(("auth", "hello", "quit", "reset", "malformed"))  # Redis' CMD_NO_AUTH, and what is no command
COMMAND, KEY, CHANNEL = "command", "key", "channel"  # the reasons of ACL LOG
_RANK = {COMMAND: 0, KEY: 1, CHANNEL: 2}
_VERDICT_COST = 250  # the bytes of an entry of `Verdicts`, without its name
_READ = Order.READ  # an enum lookup takes as long as a call
_NO_REACH, _HISTORY = Reach.NONE, Reach.HISTORY
_CHANNEL_FIRST = ("publish", "subscribe")  # `+publish|news` also covers the extensions that name the channel `news`
_PUBLISHES = (Publish, commands.PublishOnce, commands.PublishRun, commands.PublishRuns, commands.OutboxPart)

Categories = Mapping[str, frozenset[str]]  # of each command, by its full name: "client|list" -> {"admin", ...}
IsStream = Callable[[bytes, bool], bool]  # `History.is_stream`


class Denial(NamedTuple):
    """The command, key or channel that a user has no right to."""

    reason: str  # COMMAND, KEY or CHANNEL
    object: bytes  # the command's name, the key or the channel

    def reply(self, user: str) -> ErrorReply:
        if self.reason == COMMAND:
            name = self.object.decode()
            return ErrorReply(f"NOPERM User {user} has no permissions to run the '{name}' command")
        return ErrorReply(f"NOPERM No permissions to access a {self.reason}")

    def reply_in_exec(self) -> ErrorReply:
        why = {
            COMMAND: "no permission to execute the command or subcommand",
            KEY: "no permission to touch the specified keys",
            CHANNEL: "no permission to access one of the channels used as arguments to the command",
        }[self.reason]
        return ErrorReply(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. "
            f"This command is no longer allowed for the following reason: {why}"
        )

    def describe(self, user: str) -> str:
        """Returns the text that ACL DRYRUN answers."""
        what = "run" if self.reason == COMMAND else "access"
        name = self.object.decode("utf-8", "replace")
        return f"User {user} has no permissions to {what} the '{name}' {self.reason}"


class _Grants:
    """A compiled selector."""

    __slots__ = (
        "_all_channels",
        "_all_keys",
        "_channels",
        "_commands",
        "_first_arguments",
        "_key_first",
        "_keys",
        "_literals",
    )

    def __init__(self, selector: Selector, categories: Categories) -> None:
        self._commands = allowed_commands(selector, categories)
        self._first_arguments = _first_arguments(selector, categories)
        self._key_first = {
            name for name in self._first_arguments if KEY_FIRST in categories[name] or name in _CHANNEL_FIRST
        }
        self._all_keys = selector.is_allkeys
        self._keys = GlobIndex(selector.keys.items())
        self._all_channels = selector.is_allchannels
        self._channels = GlobIndex((pattern, None) for pattern in selector.channels)
        self._literals = frozenset(selector.channels)

    @property
    def hears_all(self) -> bool:
        return self._all_channels and self._commands.issuperset(SUBSCRIBING)

    def denial(self, names: Sequence[str], command: Command, subjects: Subjects) -> Denial | None:
        """Returns the first thing that this selector forbids: one of the command names, a key or a channel. Or None."""
        for name in names:
            if name not in self._commands and name not in ALWAYS and not self._has_first_argument(name, command):
                return Denial(COMMAND, name.encode())
        if not self._all_keys:
            for key, access in subjects.keys:
                if not self.has_key(key, access):
                    return Denial(KEY, key)
        if not self._all_channels:
            for channel in subjects.channels:
                if not self._channels.matching(channel):
                    return Denial(CHANNEL, channel)
            for pattern in subjects.patterns:
                if pattern not in self._literals:
                    return Denial(CHANNEL, pattern)
        return None

    def _has_first_argument(self, name: str, command: Command) -> bool:
        """True if a rule such as `+select|0` allows the command by its first argument."""
        first = _first_argument(command, name in self._key_first)
        return first is not None and first.lower() in self._first_arguments.get(name, ())

    def has_key(self, key: bytes, access: int) -> bool:
        return any(allowed & access == access for allowed in self._keys.matching(key))

    def may_hear(self, space: str, name: bytes) -> bool:
        if self._all_channels:
            return True
        return name in self._literals if space == "pattern" else bool(self._channels.matching(name))


_Asked = tuple["Rights", type, str, bytes]  # the type and name of a command, and its one key or channel
_Denials = tuple[Denial | None, Denial | None]  # if no stream has the name of its channel, and if one has


class Verdicts(dict[_Asked, _Denials]):
    """A cache of the verdicts on plain writes and reads of one name. All users share it. It is emptied when full."""

    _bytes = 0

    def add(self, asked: _Asked, denials: _Denials) -> _Denials:
        if self._bytes >= ACL_MEMO_BYTES_MAX:
            self.clear()
        self._bytes += _VERDICT_COST + 2 * len(asked[-1])
        self[asked] = denials
        return denials

    def clear(self) -> None:
        super().clear()
        self._bytes = 0


class Rights:
    """The rights of one user who is restricted in some way. `user` is the user's name."""

    __slots__ = ("_grants", "_hears_all", "_is_stream", "_verdicts", "may_transact", "user")

    def __init__(self, user: User, categories: Categories, is_stream: IsStream, verdicts: Verdicts) -> None:
        self._is_stream = is_stream
        self.user = user.name
        self._grants = [_Grants(each, categories) for each in (user.root, *user.selectors)]
        self._hears_all = all(each.hears_all for each in self._grants)
        self._verdicts = verdicts
        self.may_transact = self.denial(commands.Multi()) is None and self.denial(commands.Exec()) is None

    def denial(self, command: Command) -> Denial | None:
        """Returns why the user may not run the command, or None if it may.

        As in Redis, the selector that came nearest to allowing it gives the reason.
        """
        facts = FACTS[type(command)]
        names = facts.keys_of(command)
        name = facts.name if isinstance(facts.name, str) else facts.name(command)
        plain = facts.is_plain  # a bool, or a function of the command
        # The verdict on such a command depends only on its type, its name, and its key or channel.
        is_cacheable = len(names) == 1 and (facts.order is _READ or plain is True or (plain and plain(command)))
        if is_cacheable:
            asked = self, type(command), name, names[0]
            of_channel, of_stream = self._verdicts.get(asked) or self._verdicts.add(asked, self._denials(command))
            if of_stream is of_channel:
                return of_channel  # this saves a lookup, which may need the disk
            return of_stream if self._is_stream(names[0], True) else of_channel
        subjects = facts.subjects_of(command)
        if subjects.channels and facts.order is Order.WRITE:
            return self._judge_with_streams(name, command, subjects, partial(self._changes_key, command))
        return self._judge(name, command, subjects)

    def names_in_doubt(self, command: Command) -> Sequence[bytes]:
        """Returns the stored names whose logs decide whether the user may run a command. Usually there are none.

        The command has the names of its database.
        """
        facts = FACTS[type(command)]
        if facts.reach is _NO_REACH or (self._hears_all and facts.reach is not _HISTORY):
            return ()
        is_cacheable = facts.order is _READ or facts.is_plain is True or is_plain(command)
        names = facts.keys_of(command) if is_cacheable else touched_by(command)
        if not is_cacheable or len(names) != 1:
            return names if names and self._denial_if_mixed(command, names) else ()
        name = facts.name if isinstance(facts.name, str) else facts.name(command)
        asked = self, type(command), "mixed " + name, names[0]  # apart from the verdicts of `denial`
        known = self._verdicts.get(asked) or self._verdicts.add(asked, (None, self._denial_if_mixed(command, names)))
        return () if known[1] is None else names

    def stored_denial(self, command: Command, is_mixed: Callable[[bytes, Reach], bool]) -> Denial | None:
        """Returns why the stored data forbids a command that `denial` allows, or None.

        The command has the names of its database. `is_mixed` is described in core/state/keys/mixed_logs.py.
        """
        mixed = [name for name in self.names_in_doubt(command) if is_mixed(name, FACTS[type(command)].reach)]
        return self._denial_if_mixed(command, mixed) if mixed else None

    def _denial_if_mixed(self, stored: Command, names: Sequence[bytes]) -> Denial | None:
        """Returns the verdict on a command if the logs of these names belong to both a key and a channel."""
        command = without_database(stored)
        facts, name = FACTS[type(command)], name_of(command)
        subjects = facts.subjects_of(command)
        if facts.reach is _HISTORY:
            return self._judge(name, command, subjects._replace(keys=tuple([(each, READ) for each in names])))
        if all(access == EXISTS for _, access in subjects.keys):
            return None
        channels = tuple(map(name_in_database, names))
        is_read = any(access & READ for key, access in subjects.keys if key in channels)
        both = subjects._replace(channels=(*subjects.channels, *channels))
        return self._judge(name, command, both, SUBSCRIBING if is_read else ())

    def _changes_key(self, command: Command, channel: bytes) -> bool:
        """True if this write to a channel also changes a stream of that name."""
        if type(command) is commands.Erase:  # in any database, because a queued SELECT may come first
            return any(self._is_stream(stored_name(channel, database), False) for database in range(DATABASES))
        names_only_outbox = type(command) in (commands.OutboxPublish, commands.OutboxForget)
        return not names_only_outbox and self._is_stream(channel, True)

    def depends_on_state(self, command: Command) -> bool:
        """True if `denial` may have to look up whether the channel of this publish is a stream."""
        if type(command) is not Publish:
            return True
        key = self, Publish, PUBLISH_NAMES[command.kind, command.style], command.channel
        of_channel, of_stream = self._verdicts.get(key) or self._verdicts.add(key, self._denials(command))
        return of_channel is not of_stream

    def _denials(self, command: Command) -> _Denials:
        """Returns two verdicts on a command: if its channel is no stream, and if it is one."""
        facts, name = FACTS[type(command)], name_of(command)
        subjects = facts.subjects_of(command)
        of_channel = self._judge(name, command, subjects)
        if of_channel or not subjects.channels or facts.order is not Order.WRITE:
            return of_channel, of_channel
        return of_channel, self._judge_with_streams(name, command, subjects, lambda _: True)

    def may_hear(self, space: str, name: bytes) -> bool:
        """True if the user may stay subscribed to `name`. `space` is "channel", "pattern", "shard" or "bus"."""
        return any(each.may_hear(space, name) for each in self._grants)

    def _judge_with_streams(
        self, name: str, command: Command, subjects: Subjects, is_key: Callable[[bytes], bool]
    ) -> Denial | None:
        """Returns the verdict on a write to channels, if each channel that passes `is_key` is also a written key."""
        written = [(channel, WRITE) for channel in subjects.channels if is_key(channel)]
        if not written:
            return self._judge(name, command, subjects)
        both = subjects._replace(keys=(*subjects.keys, *written))
        return self._judge(name, command, both, ("xadd",) if type(command) in _PUBLISHES else ())

    def _judge(self, name: str, command: Command, subjects: Subjects, also: Sequence[str] = ()) -> Denial | None:
        """Returns None if a selector allows the command, or else the denial of the one that came nearest.

        `also` names the Redis commands that the command acts as because of what is stored.
        """
        names = (name, *acts_as(command), *also) if also or FACTS[type(command)].acts_as else (name,)
        nearest: Denial | None = None
        for grants in self._grants:
            denial = grants.denial(names, command, subjects)
            if denial is None:
                return None
            if nearest is None or _RANK[denial.reason] >= _RANK[nearest.reason]:
                nearest = denial
        return nearest


def rights_of(
    user: User, categories: Categories, is_stream: IsStream, verdicts: Verdicts | None = None
) -> Rights | None:
    """Compiles a user's rights. Returns None if the user may do everything."""
    root = user.root
    if root.is_allkeys and root.is_allchannels and root.is_allcommands and not root.commands:
        return None
    return Rights(user, categories, is_stream, Verdicts() if verdicts is None else verdicts)


def allowed_commands(selector: Selector, categories: Categories) -> frozenset[str]:
    """Returns the names of the commands that a selector allows. A later rule overrides an earlier one."""
    allowed = set(categories) if selector.is_allcommands else set()
    for rule in selector.commands:
        meant = _meant(rule[1:], categories)
        if rule[0] == "+":
            allowed |= meant
        else:
            allowed -= meant
    return frozenset(allowed)


def _first_arguments(selector: Selector, categories: Categories) -> dict[str, set[bytes]]:
    """Returns the first arguments that rules such as `+select|0` allow, by command.

    Any later rule that covers the command undoes them.
    """
    allowed: dict[str, set[bytes]] = {}
    for rule in selector.commands:
        name, _, argument = rule[1:].partition("|")
        if allowed and not argument:
            for each in _meant(name, categories):
                allowed.pop(each, None)
        elif argument and rule[0] == "+" and name in categories:
            allowed.setdefault(name, set()).add(bytes_of(argument))
    return allowed


def _first_argument(command: Command, is_key_first: bool) -> bytes | None:
    """Returns a command's first argument, or None if parsing did not keep it, as with an option.

    No first-argument rule allows such a command.
    """
    match command:
        case commands.Select(number):
            return b"%d" % number
        case (
            Publish(first)
            | commands.Eval(first)
            | commands.Keys(first)
            | commands.Ping(bytes(first))
            | commands.Answered(bytes(first), "echo")
        ):
            return first
        case commands.Subscribe(_, names) | commands.Unsubscribe(_, names) | commands.Info(names):
            return next(iter(names), None)
        case _:
            return next(iter(keys_of(command)), None) if is_key_first else None


def _meant(name: str, categories: Categories) -> set[str]:
    """Returns the commands that a name in a rule stands for. A name that this version doesn't know stands for none."""
    if name.startswith("@"):
        category = name[1:]
        return {each for each, held in categories.items() if category in held}
    inner = name + "|"
    return {each for each in categories if each == name or each.startswith(inner)}
