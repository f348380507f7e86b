"""Sessions for the Sentinel port, which only answers questions about node addresses.

These sessions have their own registry, so they share no users, subscriptions or memory limit with other clients. No
published message reaches them, regardless of its channel. A command that is not listed in `_ALLOWED` is rejected before
it enters the pipeline.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.commands import Answered, Command, Info, Role, count_of, name_of
from riverbus.core.access.replicated import AclState
from riverbus.core.access.users import Access, Users
from riverbus.core.delivery.durable.names import DurableNames
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.handlers.info import REDIS_VERSION, is_wanted
from riverbus.core.handlers.topology import knows_master
from riverbus.core.sessions.masters import Masters
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.limits import CLIENT_MEMORY_BYTES_MIN
from riverbus.messages import ErrorReply, Reply, Verbatim

_ALLOWED = frozenset(
    (
        *("auth", "hello", "ping", "quit", "reset", "command", "info", "role", "sentinel", "acl|whoami"),
        *("client|getname", "client|id", "client|info", "client|setinfo", "client|setname"),
        *("client|no-evict", "client|no-touch", "client|tracking"),  # rueidis sends these on every connection
        *("subscribe", "psubscribe", "unsubscribe", "punsubscribe"),
        *("unknown", "malformed"),  # the protocol's own errors
    )
)


class _SentinelSession(Session):
    __slots__ = ()
    may_be_direct = False

    def handle(self, commands: Sequence[Command]) -> None:
        super().handle([each for command in commands for each in _screened(command)])


def _screened(command: Command) -> list[Command]:
    name = name_of(command)
    if name in _ALLOWED or name.partition("|")[0] in _ALLOWED:
        return [command]
    refusal = ErrorReply(f"ERR unknown command '{name}': this is the Sentinel port, which only tells addresses")
    return [Answered(refusal)] * count_of(command)


class _NonDurableNames(DurableNames):
    """Client names that are never durable.

    Libraries give a Sentinel their client's name. `durable:` must not open that client's cursors.
    """

    def rename(self, session: Subscriber, name: bytes) -> None:
        session.name = name


class SentinelRegistry(Registry):
    session_type = _SentinelSession
    is_sentinel = True

    def __init__(self, main: Registry, access: Access) -> None:
        backend = main.backend
        super().__init__(backend, {**main.handlers, Role: _role, Info: _info})
        self._main = main
        self.ids = main.ids
        self.settings = main.settings
        self.masters = Masters(backend, self.fanout, self.settings)
        self.users = Users(access, AclState, backend.history.is_stream)
        self.users.is_current = True  # none of them is replicated
        self.durable = _NonDurableNames(self)
        self.client_memory.budget_bytes = CLIENT_MEMORY_BYTES_MIN

    def poll(self) -> None:
        self.listeners.are_unwanted = self._main.listeners.are_unwanted
        super().poll()


def _role(session: Session, _: Role) -> Reply:
    return [b"sentinel", session.registry.masters.names]


def _info(session: Session, command: Info) -> Reply:
    """Returns the reply to INFO as a Sentinel gives it."""
    registry, topology = session.registry, session.backend.topology()
    (master, *others), names = topology.advertised, registry.settings.masters
    status = "ok" if knows_master(session) else "sdown"
    state = (
        f"status={status},address={master.host}:{master.port},slaves={len(others)},sentinels={len(topology.sentinels)}"
    )
    sections = {
        "Server": [f"redis_version:{REDIS_VERSION}", "redis_mode:sentinel", f"uptime_in_seconds:{registry.uptime_s}"],
        "Clients": [f"connected_clients:{len(registry.by_id)}"],
        "Sentinel": [
            f"sentinel_masters:{len(names)}",
            "sentinel_tilt:0",
            *(f"master{at}:name={name},{state}" for at, name in enumerate(names)),
        ],
    }
    shown = [title for title in sections if is_wanted(title, command.sections)]
    return Verbatim("\r\n".join("\r\n".join([f"# {title}", *sections[title], ""]) for title in shown))
