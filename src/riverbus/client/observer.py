"""An observer reports to a program what its bus is doing, for metrics, traces and logs.

    class Counters(riverbus.Observer):
        def on_publish(self, channel, count, seconds, error):
            PUBLISHED.labels("no" if error else "yes").inc(count)

    bus = riverbus.connect(url, observer=Counters())

riverbus/contrib/opentelemetry.py has an observer for OpenTelemetry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, ParamSpec

from riverbus.client.values import Gap, Message, logger
from riverbus.messages import MessageId

P = ParamSpec("P")


class Failover(NamedTuple):
    """A connection ended, and another one has taken its place. `what` is "commands", or names the subscription."""

    what: str
    before: str  # the node, as host:port
    after: str
    reason: str

    def __str__(self) -> str:
        return f"{self.what}: now at {self.after}, before at {self.before} ({self.reason})"


class Observer:
    """Override what you need. The functions are called on the event loop, so they must be quick.

    An exception that they raise is logged, and does not affect the call that they observe.
    """

    def on_publish(self, channel: str, count: int, seconds: float, error: BaseException | None) -> None:
        """`count` messages were published, or `error` was raised, `seconds` after the call."""

    def on_published(
        self, channel: str, ids: Sequence[MessageId], count: int, seconds: float, error: BaseException | None
    ) -> None:
        """Calls `on_publish`. Override it instead if you want the ids, with which subscribers get the messages."""
        self.on_publish(channel, count, seconds, error)

    def on_message(self, message: Message) -> None:
        """A subscription hands this message to the program."""

    def on_gap(self, gap: Gap) -> None:
        """A subscription has missed messages for ever."""

    def on_failover(self, failover: Failover) -> None:
        """The bus has moved to another node, or back to the same one after it was away."""


def notify(hook: Callable[P, None], *arguments: P.args, **options: P.kwargs) -> None:
    """Call a function of the program's observer."""
    try:
        hook(*arguments, **options)
    except Exception:  # noqa: BLE001 - a mistake in a counter must not fail a publish
        logger.exception("the observer of the bus has failed")


def notify_failover(observer: Observer | None, failover: Failover, *, is_planned: bool) -> None:
    """Notify the observer of a failover, and log it: as a warning, unless the node had announced its stop."""
    (logger.info if is_planned else logger.warning)("%s", failover)
    if observer is not None:
        notify(observer.on_failover, failover)
