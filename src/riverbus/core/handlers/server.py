"""Handles commands about the node as a whole: CONFIG, MONITOR and WAIT.

WAIT records how far this node's replicas have applied their logs when the command arrives. That position includes every
write that has been acknowledged to the connection. WAIT then asks the other nodes whether they have applied their logs
up to the same position. The count in the reply excludes this node and any unreachable node.
"""

from __future__ import annotations

from riverbus import commands
from riverbus.commands import Order
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.handlers import info as introspection
from riverbus.core.handlers.reads import after_reports, answer_later
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.refusals import MONITOR_IN_EXEC
from riverbus.core.ports.interfaces import Cancellable
from riverbus.core.ports.queries import AppliedIndex
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.settings import ALIASES, POLICY, SETTINGS_SHARD, BadSetting
from riverbus.core.sessions.writing import write_to
from riverbus.messages import OK, ErrorReply, Reply

_ONLY_VOTERS_S = 0.5  # after so long, WAIT counts on learners even if enough voters are in reach
_ASK_AGAIN_S = 0.05


def config_get(session: Session, command: commands.ConfigGet) -> Reply:
    """Handles CONFIG GET.

    For a setting that CONFIG SET can change, it waits for a read barrier. If that fails, the node says what it knows.
    """
    registry, backend = session.registry, session.backend
    database = session.database

    def produce() -> Reply:
        registry.settings.follow(backend.view.settings)  # the change may be of this very turn
        return introspection.config_matching(introspection.settings_of(registry, database), command.patterns)

    if not introspection.config_matching(registry.settings.shown, command.patterns):
        return produce()
    answer = answer_later(session, Order.READ)
    backend.await_read_index((SETTINGS_SHARD,), lambda _: answer(produce))
    return NOTHING


def config_set(session: Session, command: commands.ConfigSet) -> Reply:
    """Handles CONFIG SET: checks all settings, and then logs the changes for the whole cluster."""
    registry = session.registry
    known = introspection.settings_of(registry, session.database)
    seen: set[str] = set()
    changes: list[tuple[str, str]] = []
    for name_bytes, value in command.settings:
        given = name_bytes.decode("utf-8", "surrogateescape")
        name = ALIASES.get(given.lower(), given.lower())
        if name not in known:
            return ErrorReply(f"ERR Unknown option or number of arguments for CONFIG SET - '{_line(given)}'")
        if name in seen:
            return _failed(name, "duplicate parameter")
        seen.add(name)
        text = value.decode("utf-8", "replace")
        if name == POLICY and text.lower() == registry.settings.configured_eviction.policy:
            changes.append((name, ""))  # so a later change of the configuration holds
        elif name in registry.settings.shown:
            changes.append((name, text))
        elif text.lower() != known[name]:  # applications set what they rely on, such as `appendonly yes`
            hint = " (set limits.retained instead)" if name == "maxmemory" else ""
            return _failed(name, f"can't set immutable config{hint}")
    if not changes:
        return OK
    for name, text in changes:
        try:
            registry.settings.check(name, text)
        except BadSetting as error:
            return _failed(name, str(error))
    replicated = tuple([(name.encode(), text.encode()) for name, text in changes])
    return write_to(session, SETTINGS_SHARD, commands.SettingsChange(replicated))


def _failed(name: str, reason: str) -> ErrorReply:
    return ErrorReply(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")


def _line(text: str) -> str:
    """Returns the start of a text, on one line, for an error message."""
    return text[:128].replace("\r", " ").replace("\n", " ")


def config_reset_stat(session: Session, _: commands.ConfigResetStat) -> Reply:
    def reset() -> Reply:
        for counters in filter(None, (session.registry.counters, session.registry.gateways.at_edges)):
            counters.reset()
        return OK

    return after_reports(session, reset)


def monitor(session: Session, _: commands.Monitor) -> Reply:
    if session.pipeline.execution is not None:
        return MONITOR_IN_EXEC  # its lines would come between the replies of the array
    session.registry.monitors.add(session)
    return OK


# --- figures ----------------------------------------------------------------------------------------------------------


def last_save(session: Session, _: commands.LastSave) -> Reply:
    return session.backend.wall_ms() // 1000


def slowlog_get(session: Session, command: commands.SlowlogGet) -> Reply:
    return after_reports(session, lambda: session.registry.slowlog.newest(command.limit))


def slowlog_len(session: Session, _: commands.SlowlogLen) -> Reply:
    return after_reports(session, lambda: len(session.registry.slowlog))


def slowlog_reset(session: Session, _: commands.SlowlogReset) -> Reply:
    def reset() -> Reply:
        session.registry.slowlog.clear()
        return OK

    return after_reports(session, reset)


def histogram(session: Session, command: commands.LatencyHistogram) -> Reply:
    return after_reports(session, lambda: introspection.latency_histogram(session.registry, command.names))


def memory_stats(session: Session, _: commands.MemoryStats) -> Reply:
    return introspection.memory_stats(session.registry)


# --- WAIT -------------------------------------------------------------------------------------------------------------


def wait(session: Session, command: commands.Wait) -> Reply:
    Waiter(session, command).begin()
    return NOTHING


class Waiter:
    """A WAIT under way (a `Waiting`)."""

    is_asking = False
    __slots__ = (
        "_again",
        "_applied",
        "_begun_at",
        "_command",
        "_count",
        "_is_over",
        "_pending",
        "_session",
        "_timeout",
    )

    def __init__(self, session: Session, command: commands.Wait) -> None:
        self._session = session
        self._command = command
        self._pending = PendingReply(session.pipeline.owner, Order.READ)
        self._applied = [session.backend.query(shard, AppliedIndex()) for shard in session.backend.view.shards]
        self._begun_at = session.backend.time()
        self._count = 0
        self._is_over = False
        self._again: Cancellable | None = None
        self._timeout: Cancellable | None = None

    def begin(self) -> None:
        session = self._session
        session.pipeline.expect(self._pending, is_alone=True)
        if session.pipeline.execution is None:
            session.blocked_read = self
            if self._command.timeout_ms:
                at = session.backend.time() + self._command.timeout_ms / 1000
                self._timeout = session.backend.schedule(at, lambda: self.unblock(None))
        self._ask()

    def _ask(self) -> None:
        """Asks the other nodes whether they have applied what this node had when WAIT came."""
        if self._is_over:
            return
        backend = self._session.backend
        are_voters_late = backend.time() - self._begun_at >= _ONLY_VOTERS_S
        enough = None if are_voters_late else self._command.replicas
        backend.ask_peers(cluster_query.encode(cluster_query.Holds(self._applied)), self._on_answers, enough)

    def _on_answers(self, answers: list[bytes]) -> None:
        """Answers WAIT if enough nodes have caught up or it may not block. Otherwise it asks again soon."""
        if self._is_over:
            return
        self._count = sum(each.counts == [1] for each in cluster_query.decode_answers(answers, cluster_query.Counts))
        if self._count >= self._command.replicas or self._session.blocked_read is not self:
            self.unblock(None)
        else:
            backend = self._session.backend
            self._again = backend.schedule(backend.time() + _ASK_AGAIN_S, self._ask)

    def unblock(self, reply: Reply) -> None:
        """Ends the wait. The client gets the count, unless `reply` is an error."""
        if not self._is_over and not self._session.is_closed:
            self.give_up()
            self._pending.resolve(reply if type(reply) is ErrorReply else self._count)

    def give_up(self) -> None:
        self._is_over = True
        for timer in (self._again, self._timeout):
            if timer is not None:
                timer.cancel()
        if self._session.blocked_read is self:
            self._session.blocked_read = None
