"""Handles the ACL commands, and authentication with AUTH or HELLO.

ACL SETUSER and ACL DELUSER are replicated through shard 0 (access/replicated.py). Before it submits them, this node
makes two checks that depend on local knowledge: whether the commands named in the ACL rules exist, and whether the
node's configuration defines the user. A change that may take access away is answered only when it is in force in the
whole cluster (sessions/confirmations.py).

ACL USERS, LIST and GETUSER wait for a read index, so every node returns the same answer. ACL LOG is separate on each
node.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from riverbus import commands
from riverbus._native import size_of
from riverbus.commands import Command, Order
from riverbus.core.access.replicated import DEFAULT
from riverbus.core.access.rules import (
    RuleError,
    Selector,
    User,
    check_names_in_turn,
    check_size,
    checked_name,
    merged,
    one_line,
    only_grants,
    text_of,
)
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.handlers.reads import expect, read_keys, read_shards
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.refusals import LOGINS_BUSY, WRONG_PASS
from riverbus.core.ports.writes import Result, submit_one
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_to
from riverbus.limits import ACL_NAME_BYTES_MAX, PASSWORD_BYTES_MAX
from riverbus.messages import OK, BusError, ErrorReply, Reply

_DEFAULT_STAYS = ErrorReply("ERR The 'default' user cannot be removed")


# --- logging in -------------------------------------------------------------------------------------------------------


def log_in(session: Session, user: bytes | None, password: bytes, command: bytes, then: Callable[[], Reply]) -> Reply:
    """Checks a password, logs the session in, and answers with `then()` or with the refusal.

    It returns `NOTHING` while a slow check goes on.
    """
    users = session.registry.users
    name = DEFAULT if user is None else user.decode("utf-8", "replace")
    if len(password) > PASSWORD_BYTES_MAX or len(name) > ACL_NAME_BYTES_MAX:
        password = b""
        name = "\0"  # no user has this name: it fails like any other, after the same work
    login = users.login_of(name, password)
    now = session.backend.time()
    held_s = users.failures.held_s(session.address, name, now)
    refusal = ErrorReply(f"ERR too many failed logins of this user from this address: try again in {held_s} seconds")
    check = users.failures.check(session.address, now) if held_s else now
    if check is None:
        return refusal
    pending: PendingReply | None = None
    answers: list[Reply] = []

    def answer(reply: Reply) -> None:
        if pending is None:
            answers.append(reply)
        else:
            pending.resolve(reply)

    def checked(is_right: bool | None) -> None:
        if session.is_closed:
            return
        if is_right:
            users.failures.on_success(login)
            session.log_in(name)
            answer(then())
        elif is_right is None:
            answer(LOGINS_BUSY)
        else:
            users.failures.on_failure(session.address, name, login, session.backend.time())
            context = "toplevel" if session.transaction is None and session.pipeline.execution is None else "multi"
            session.note_refusal("auth", context, command, name if user is None else text_of(user))
            answer(WRONG_PASS)

    def caught_up(error: BusError | None) -> None:
        if session.is_closed:
            return
        if error is not None:
            answer(error_reply(error))
        else:
            users.is_current = True
            users.check_password(name, password, checked)

    def poll() -> None:
        if session.is_closed:
            return
        if held_s and not users.failures.was_right(login):
            answer(refusal)
        elif users.is_configured(name) or (users.is_current and not session.registry.stored_users.lacks_lease(name)):
            users.check_password(name, password, checked)
        else:
            session.registry.access_lease.renew(caught_up)

    if check > now:
        session.backend.schedule(check, poll)
    else:
        poll()
    if answers:
        return answers[0]
    pending = expect(session, is_alone=True)
    return NOTHING


# --- what there is ----------------------------------------------------------------------------------------------------


def who_am_i(session: Session, _: commands.AclWhoAmI) -> Reply:
    return session.user


def users(session: Session, _: commands.AclUsers) -> Reply:
    return read_shards(session, (USERS_SHARD,), lambda: session.registry.users.names())


def list_(session: Session, _: commands.AclList) -> Reply:
    return read_shards(session, (USERS_SHARD,), lambda: session.registry.users.lines())


def get_user(session: Session, command: commands.AclGetUser) -> Reply:
    def produce() -> Reply:
        user = session.registry.users.get(text_of(command.name))
        if user is None:
            return None
        return {
            b"flags": frozenset(user.flags()) if session.protocol == 3 else user.flags(),
            b"passwords": list(user.hashes),
            **_described(user.root),
            b"selectors": [_described(each) for each in user.selectors],
        }

    return read_shards(session, (USERS_SHARD,), produce)


def _described(selector: Selector) -> dict[Reply, Reply]:
    return {
        b"commands": selector.describe_commands(),
        b"keys": selector.describe_keys(),
        b"channels": selector.describe_channels(),
    }


def gen_pass(session: Session, command: commands.AclGenPass) -> Reply:
    digits = command.digits
    return session.backend.access().random_bytes((digits + 1) // 2).hex()[:digits]


def log(session: Session, command: commands.AclLog) -> Reply:
    entries = session.registry.users.log
    if command.limit is None:
        entries.clear()
        return OK
    return entries.reply(command.limit, session.backend.time())


def dry_run(session: Session, command: commands.AclDryRun) -> Reply:
    known = session.registry.users
    name = text_of(command.user)
    if known.get(name) is None:
        return ErrorReply(f"ERR User '{one_line(name)}' not found")
    if command.wrong is not None:
        return command.wrong
    rights = known.rights(name)
    denial = None if rights is None else rights.denial(command.command)
    if rights is None or denial is not None:
        return OK if denial is None else denial.describe(name)
    stored = commands.in_database(command.command, session.database)

    def produce() -> Reply:
        denial = stored_rights.denial_of(session.registry, rights, stored)
        return OK if denial is None else denial.describe(name)

    doubts = rights.names_in_doubt(stored)
    return read_keys(session, doubts, produce) if doubts else OK


# --- changes ----------------------------------------------------------------------------------------------------------


def set_user(session: Session, command: commands.AclSetUser) -> Reply:
    known = session.registry.users
    try:
        name = checked_name(command.name)
        check_size(sum(map(len, command.rules)))  # the work of a command, too, is bounded
        rules = merged(command.rules)
        texts = [text_of(rule) for rule in rules]
        check_names_in_turn(known.get(name) or User(name), texts, known)
    except RuleError as error:
        return ErrorReply(error.describe())
    if known.is_configured(name):
        return _of_configuration(name)
    change = commands.AclSetUser(command.name, tuple(rules))
    if all(map(only_grants, texts)):
        return write_to(session, USERS_SHARD, change)

    def is_new() -> bool:
        user = known.get(name)
        return user is not None and user.version == 1 and user.created > 0

    return _write_and_confirm(session, change, is_new)


def del_user(session: Session, command: commands.AclDelUser) -> Reply:
    known = session.registry.users
    for name in map(text_of, command.names):
        if name == DEFAULT:
            return _DEFAULT_STAYS
        if known.is_configured(name):
            return _of_configuration(name)
    return _write_and_confirm(session, command)


def _write_and_confirm(session: Session, change: Command, is_harmless: Callable[[], bool] = lambda: False) -> Reply:
    """Writes a change that may take access away, and reports success once the change is in force in every process.

    A change that has no effect is confirmed too, because it may repeat one that was not confirmed.
    """
    registry = session.registry
    pending = PendingReply(session.pipeline.owner, Order.WRITE, 1, size_of(change))
    session.pipeline.expect(pending)

    def answer(reply: Reply, error: BusError | None) -> None:
        if not session.is_closed:
            pending.resolve(reply if error is None else error_reply(error))

    def on_written(result: Result) -> None:
        if isinstance(result, BusError):
            answer(None, result)
        elif isinstance(result, ErrorReply) or is_harmless() or _is_only_process(registry):
            answer(result, None)
        else:
            registry.confirmations.confirm(partial(answer, result))

    submit_one(session.backend, USERS_SHARD, change, on_written, session)
    return NOTHING


def _is_only_process(registry: Registry) -> bool:
    gateways = registry.gateways
    return not (registry.cluster_broadcast.peer_nodes() or gateways.linked or gateways.lease_requests)


def _of_configuration(name: str) -> ErrorReply:
    return ErrorReply(
        f"ERR user '{name}' is the configuration file's: change it there ([[user]]), then `riverbus config reload` on "
        "each node"
    )
