"""The session of a Redis client that is connected to a gateway.

Each command runs either in the session's own pipeline, or in the pipeline of a proxy session at the upstream node
(`home`). Only one of the two pipelines is active at a time, so that replies stay in request order. Commands wait in a
backlog while the other pipeline is busy.

Commands also wait in the backlog in these cases:

- A subscription waits until the upstream node has added its channels or patterns to the gateway's feed. The client
  therefore cannot miss a message that is published after the confirmation. Most SUBSCRIBE commands run at once instead,
  because their confirmation waits for a start point in the feed (core/delivery/starts.py).
- A subscriber's PING waits for the feed to catch up, so that its reply follows any message that another gateway has
  already acknowledged to a publisher. If the pipeline runs the PING and waits for a read index, that suffices.
- All commands wait while the gateway is serving an XREAD BLOCK for this client, because the proxy may have to take over
  that read (xread.py).

These waits are the rows `proxy` and `feed` of the start rule in core/sessions/pipeline.py.

Subscriptions stay at the gateway while the proxy runs commands, unless a command needs the proxy to take them over
(placement.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Any

from riverbus import limits
from riverbus.commands import (
    FACTS,
    Answered,
    BusSubscribe,
    Command,
    Hello,
    Malformed,
    Ping,
    Subscribe,
    Traced,
    XRead,
    name_of,
)
from riverbus.core.access.rules import bytes_of
from riverbus.core.delivery.starts import keep_asking, shards_of
from riverbus.core.gateway.home import NO_HOME, Name
from riverbus.core.gateway.placement import (
    SUBSCRIBING,
    bare,
    needs_subscriptions,
    next_batch,
    runs_at_gateway,
)
from riverbus.core.model.counters import CLIENTS_MEMORY, HOME_LOST
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.message_barrier import has_redis_subscriptions
from riverbus.core.sessions.session import Session, client_line
from riverbus.messages import NULL_ARRAY, ErrorReply, NotAccepted, Reply
from riverbus.messages.feed import Denied, Sync

if TYPE_CHECKING:
    from riverbus.core.delivery.replies import PendingReply
    from riverbus.core.gateway.forwarding import Forwarder
    from riverbus.core.gateway.registry import GatewayRegistry

_NAMES_AT_ONCE = 4096  # of pipelined subscriptions
_TOO_MANY_NAMES = ErrorReply("ERR the subscriptions are too large to move to a node: send this command before them")
_TOO_MANY_PROXIES = ErrorReply(
    f"ERR max number of clients reached: a worker or edge forwards the commands of {limits.FEED_PROXIES_MAX} at a time"
)


class GatewaySession(Session):
    """A Redis client at a gateway. It sends each command to its own pipeline, or to its proxy at the home."""

    __slots__ = (
        "_backlog",
        "_backlog_bytes",
        "_fed_count",
        "_held",
        "_is_hung_up",
        "_is_syncing",
        "forwarding",
        "home",
        "is_reading",
    )
    registry: GatewayRegistry

    def __init__(self, registry: GatewayRegistry, *known: Any) -> None:
        self.home = registry.home
        self.forwarding = registry.forwarding
        self._backlog: list[Command] = []
        self._backlog_bytes = 0
        self._held: list[Name] = []  # watched for the subscriptions that are about to begin
        self._fed_count = 0  # the feed has caught up since so many commands of the backlog arrived
        self._is_syncing = self._is_hung_up = False
        self.is_reading = False  # an XREAD BLOCK may be in the pipeline
        super().__init__(registry, *known)

    @property
    def _forwarder(self) -> Forwarder | None:
        return self.forwarding.by_client.get(self.id)

    @property
    def is_pinned(self) -> bool:
        forwarder = self._forwarder
        return forwarder is not None and forwarder.is_pinned

    @property
    def _is_proxy_busy(self) -> bool:
        forwarder = self.forwarding.by_client.get(self.id)
        return forwarder is not None and forwarder.is_busy

    @property
    def _is_away(self) -> bool:
        """True if some of its commands wait in the backlog, or for the proxy."""
        return bool(self._backlog) or self._is_proxy_busy

    @property
    def may_be_direct(self) -> bool:  # type: ignore[override]
        forwarder = self._forwarder
        needs_proxy = forwarder is not None and (forwarder.is_busy or forwarder.is_pinned)
        return not self._backlog and not needs_proxy

    # --- commands ---------------------------------------------------------------------------------------------------

    def handle(self, commands: Sequence[Command]) -> None:
        """Adds commands to the backlog, and starts or forwards those that need not wait."""
        if commands and not self.is_closed and not self.is_closing:
            self.active_at = self.backend.time()
            self._backlog += commands
            self._backlog_bytes += sum(map(command_bytes, commands))
            self.is_direct = False
            self._route()

    def _route(self) -> None:
        """Starts or forwards the commands of the backlog, until one has to wait."""
        if self.is_closed:
            return
        self.pipeline.is_awaited = False
        while self._backlog:
            is_stopped = self._is_syncing or self.is_closing or self.is_closed
            if is_stopped or not self._route_next():
                break
        if not self.is_closed:
            self.pipeline.update_direct()

    def _route_next(self) -> bool:
        """Starts or forwards the first command of the backlog, and those that go with it. False if it has to wait."""
        forwarder = self._forwarder
        if forwarder is not None and forwarder.is_busy:
            return False
        command = bare(self._backlog[0])
        is_pinned = forwarder is not None and forwarder.is_pinned and type(command) is not Malformed
        if self.is_reading and self.pipeline.is_idle:
            self.is_reading = False

        may_join_pipeline = not is_pinned and not self.is_reading
        if may_join_pipeline and self._starts_at_once(command):
            self._run_here(self._count_of(self._starts_at_once))
            return True

        is_all_answered = self.pipeline.is_idle and self.is_settled
        if not is_all_answered:
            self.pipeline.is_awaited = True
            return False
        if is_pinned:
            return self._forward(is_pinned=True)

        if type(command) in SUBSCRIBING:
            self._watch()
        elif self._runs_here(command):
            deadline = self.backend.time() + limits.GATEWAY_ANSWER_S
            self._run_when_fed(self._count_of(self._needs_no_names), deadline)
        elif self._refuses(command):
            self._run_here(1)
        elif self._may_read_here(self._backlog[0]):
            self.is_reading = True
            self._run_here(1)
        else:
            return self._forward(is_pinned=False)
        return True

    def _starts_at_once(self, command: Command) -> bool:
        """True if the gateway runs the command itself, and need not wait for the feed first."""
        if type(command) is Subscribe:
            return all(shards_of(self.backend, command.space, name) for name in command.names)
        waits_for_feed = type(command) is Ping and self.is_subscriber and self.home.is_attached
        waits_for_feed = waits_for_feed and not has_redis_subscriptions(self)  # the pipeline awaits a read index
        return not waits_for_feed and self._needs_no_names(command)

    def _needs_no_names(self, command: Command) -> bool:
        """True if the gateway runs the command itself, and it is not one that subscribes."""
        return self._runs_here(command) and type(command) not in SUBSCRIBING

    def _runs_here(self, command: Command) -> bool:
        """True if the gateway runs the command itself. Only the home can check permissions that depend on the data."""
        rights = self.rights
        return runs_at_gateway(command) and (rights is None or not rights.names_in_doubt(command))

    def _may_read_here(self, traced: Command) -> bool:
        """True for a new XREAD BLOCK, which may begin at the gateway.

        One that was handed over is not `Traced`. While a MONITOR is on, all go to the proxy, so that they show once.
        """
        is_blocking = type(traced) is Traced and type(traced.command) is XRead and traced.command.block_ms is not None
        return is_blocking and not self.registry.monitors.are_on

    def _count_of(self, test: Callable[[Command], bool]) -> int:
        """Returns how many commands at the head of the backlog are plain writes, or pass the test."""
        for count, command in enumerate(map(bare, self._backlog)):
            is_always_plain = FACTS[type(command)].is_plain is True  # spares a deep pipeline the test
            if not (is_always_plain and self.rights is None) and not test(command):
                return count
        return len(self._backlog)

    def _take(self, count: int) -> list[Command]:
        """Removes so many commands from the head of the backlog, and returns them."""
        taken = self._backlog[:count]
        del self._backlog[:count]
        self._fed_count = 0
        if self._backlog:
            self._backlog_bytes -= sum(map(command_bytes, taken))
        else:
            self._backlog_bytes = 0
        return taken

    def _run_here(self, count: int) -> None:
        """Moves so many commands from the backlog to the gateway's own pipeline."""
        is_monitored = self.registry.monitors.are_on
        taken = self._take(count)
        commands = [each if is_monitored and _may_be_shown(each) else bare(each) for each in taken]
        Session.handle(self, commands)

    def _refuses(self, command: Command) -> bool:
        """True if the pipeline refuses the command, because the client is not logged in or is a RESP2 subscriber."""
        if not self.is_authenticated:
            return not FACTS[type(command)].needs_no_auth
        return self.protocol == 2 and self.is_subscriber

    def _watch(self) -> None:
        """Runs the subscriptions at the head of the backlog, once the home has confirmed their new names."""
        self._release_held()
        count = 0
        names = dict[Name, None]()
        for command in map(bare, self._backlog):
            if type(command) not in SUBSCRIBING:
                break
            count += 1
            names |= dict.fromkeys(self._new_names(command))
            if len(names) >= _NAMES_AT_ONCE:
                break
        self._held = list(names)
        self.home.hold(names)
        if names:
            self._run_when_fed(count)
        else:
            self._run_here(count)

    def _run_when_fed(self, count: int, deadline: float = inf) -> None:
        """Runs so many commands, and goes on, once the feed has all that the home has now, or at the deadline."""
        self._is_syncing = True
        go_on = partial(self._on_fed, count)
        self.home.request(Sync(0), None, go_on, go_on, deadline)

    def _on_fed(self, count: int, _answer: object = None) -> None:
        self._is_syncing = False
        self.registry.fanout.spill()
        if not self.is_closed and not self.is_closing:
            if count:
                self._run_here(count)
            self.go_on()

    def _await_messages(self) -> None:
        """Goes on once a PONG from the proxy would follow the same messages as one from the pipeline."""
        backend = self.backend
        if has_redis_subscriptions(self):
            self._is_syncing = True
            keep_asking(self, partial(backend.await_read_index, backend.view.shards), partial(self._on_fed, 0))
        else:
            self._run_when_fed(0, backend.time() + limits.GATEWAY_ANSWER_S)

    def _new_names(self, command: Command) -> list[Name]:
        """Returns the names that a command would add to the subscriptions. There are none if it will be refused."""
        assert isinstance(command, Subscribe | BusSubscribe)
        space, names = command if isinstance(command, Subscribe) else ("bus", (command.channel,))
        is_denied = not self.is_authenticated or (self.rights is not None and self.rights.denial(command) is not None)
        if is_denied or len(names) > limits.SUBSCRIPTIONS_PER_SESSION_MAX:
            return []
        return [(space, name) for name in names if name not in self.subscribed[space]]

    def _release_held(self) -> None:
        held, self._held = self._held, []
        self.home.release(held)

    def _forward(self, is_pinned: bool) -> bool:
        """Sends the next batch of the backlog to the proxy. False if it has to wait, or is refused."""
        moves_subscriptions = self.is_subscriber and needs_subscriptions(bare(self._backlog[0]))
        if moves_subscriptions and self.catch_up is not None and self.catch_up.has_work:
            return False
        if not self.forwarding.has_room_for(self):
            self._fail(CLIENTS_MEMORY, _TOO_MANY_PROXIES)
            return False
        if not self.forwarding.may_send(self, self.backend.time()):
            return False
        keeps_subscriptions = self.is_subscriber and not moves_subscriptions
        waiting = islice(self._backlog, self._fed_count or None)
        batch, size = next_batch(map(bare, waiting), is_pinned, keeps_subscriptions)
        pong_needs_feed = keeps_subscriptions and not is_pinned and Ping in map(type, batch)
        if pong_needs_feed and not self._fed_count:
            self._fed_count = len(batch)
            self._await_messages()
            return False
        subscriptions = self._subscriptions() if moves_subscriptions else []
        size += sum([len(name) for _, name, _ in subscriptions])
        if size > limits.FEED_RECORD_BYTES_MAX:
            self.refuse(CLIENTS_MEMORY, _TOO_MANY_NAMES)
            return False
        if not self.forwarding.window.admits(self, size):
            return False
        self.last_command = name_of(batch[-1])
        self.forwarding.send(self, self._take(len(batch)), subscriptions)
        if self._is_hung_up:
            self.forwarding.end(self, "hang_up")
        return True

    def _subscriptions(self) -> list[Any]:
        """Returns each subscription's space, name and catch-up cursor, for the proxy to take over."""
        offsets = {} if self.catch_up is None else dict(self.catch_up.cursors())
        held = self.subscribed.items()
        return [(space, name, offsets.get((space, name, None))) for space, names in held for name in names]

    def repeat(self, commands: list[Command]) -> None:
        """Puts commands back at the head of the backlog: their home is lost, or a read needs the home after all."""
        if not self.is_closing:
            self._backlog[:0] = commands
            self.is_direct = False
            self._backlog_bytes += sum(map(command_bytes, commands))
            self.want_turn()

    def on_homeless(self) -> None:
        """Refuses the next command and ends the connection, because no home was found in time."""
        if self._backlog and not self.is_closed:
            self._fail(HOME_LOST, ErrorReply(str(NotAccepted(NO_HOME))))

    def _fail(self, reason: str, error: ErrorReply) -> None:
        """Refuses the next command and ends the connection, because later commands may depend on that one."""
        self.count_drop(reason)
        self._take(len(self._backlog))
        Session.handle(self, [Malformed(error)])

    # --- as a session -----------------------------------------------------------------------------------------------

    def go_on(self) -> None:
        if not self.is_closed:
            self.pipeline.resume()
        has_subscribed = self._held and not self._is_syncing and not self.is_closed and self.pipeline.is_idle
        if has_subscribed:  # the subscriptions keep their names watched from now on
            self._release_held()
        self._route()

    @property
    def wants_read(self) -> bool:
        if not self._backlog and self.is_authenticated:
            return not self.is_held_back and self.pipeline.has_room()
        is_full = self._backlog_bytes >= limits.GATEWAY_BACKLOG_BYTES if self.is_authenticated else self._is_away
        return not is_full and super().wants_read

    def on_blocked(self) -> None:
        super().on_blocked()
        self._send_receipt()

    def on_writable(self) -> None:
        super().on_writable()
        self._send_receipt()

    def on_closed(self) -> None:
        if self.is_pinned:
            self._send_receipt()
        super().on_closed()

    def _send_receipt(self) -> None:
        if (forwarder := self._forwarder) is not None:
            self.forwarding.send_receipt(forwarder)

    def hang_up(self) -> None:
        """Notifies the proxy that the client sends nothing more, so that a command that blocks ends."""
        self._is_hung_up = True
        self.forwarding.end(self, "hang_up")

    def count_reply(self, pending: PendingReply, reply: Reply) -> None:
        """Counts an answered command in the statistics, unless it is muted.

        A read that was handed over is muted, and counts at the home.
        """
        if not pending.is_muted:
            super().count_reply(pending, reply)

    def let_go(self) -> None:
        if self.blocked_read is not None:
            self.blocked_read.unblock(NULL_ARRAY)
        if self._backlog:
            return
        if self._is_away or self.is_pinned:
            self.forwarding.end(self, "drain")
        else:
            super().let_go()

    def stop(self) -> None:
        self._stop_proxy()
        super().stop()

    def _stop_proxy(self) -> None:
        """Asks a busy proxy to start no more commands."""
        if self._is_proxy_busy:
            self.forwarding.end(self, "stop")

    @property
    def close_after_flush(self) -> bool:
        return super().close_after_flush and not self._is_proxy_busy

    def close_when_answered(self, reason: str | None) -> None:
        self._take(len(self._backlog))
        if not self.is_closed:
            super().close_when_answered(reason)

    def on_end(self) -> None:
        if not self._is_hung_up:  # the gateway has dropped the client, which may send the same commands again
            self._stop_proxy()
        self.forwarding.end(self, "release")
        self._take(len(self._backlog))
        self._release_held()
        super().on_end()

    def note_refusal(self, reason: str, context: str, what: bytes, user: str) -> None:
        client = client_line(self, self.last_command)
        self.home.send(Denied(reason, context, what, bytes_of(user), bytes_of(client)))

    @property
    def is_done(self) -> bool:
        return self.blocked_read is not None or (not self._is_away and super().is_done)

    @property
    def has_unanswered(self) -> bool:
        return self._is_away or super().has_unanswered

    @property
    def is_awaiting(self) -> bool:
        return self._is_away or self.is_pinned or super().is_awaiting

    @property
    def is_writing(self) -> bool:
        return self._is_proxy_busy or super().is_writing

    @property
    def held_bytes(self) -> int:
        return self._backlog_bytes + super().held_bytes


def _may_be_shown(traced: Command) -> bool:
    """True if it is the gateway that shows this command to MONITOR."""
    command = bare(traced)
    is_hidden = type(command) is Hello or (type(command) is Answered and not command.command)
    return runs_at_gateway(command) and not is_hidden
