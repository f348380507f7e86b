"""How a command about the whole server is answered, if the node has workers or edges. Later commands wait for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from riverbus.commands import Order
from riverbus.core.delivery.outbox import PendingReply
from riverbus.core.handlers.reads import answer_by_task
from riverbus.core.loop.steps import NOTHING, Steps, Task
from riverbus.messages import Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session


def after_reports(session: Session, produce: Callable[[], Reply]) -> Reply:
    """Answers with `produce()`, once the node has all that its workers and this client's edge have counted."""
    gateways = session.registry.gateways
    if not gateways.linked:
        return produce()
    answer = _expect(session)
    gateways.refresh(lambda: answer(produce), session.id)
    return NOTHING


def by_inquiring(session: Session, steps: Steps, *, is_alone: bool = False) -> Reply:
    """Answers with a task that may use `ask_gateways`."""
    registry = session.registry
    if not registry.gateways.linked:
        return answer_by_task(session, lambda: steps, is_alone=is_alone)
    answer = _expect(session)

    def task() -> Task[None]:
        reply = yield from steps
        answer(lambda: reply)

    registry.spawn(registry.gateways.run(task()))
    return NOTHING


def _expect(session: Session) -> Callable[[Callable[[], Reply]], None]:
    pending = PendingReply(session.pipeline.owner, Order.FREE)
    session.pipeline.expect_alone(pending)
    return lambda produce: None if session.is_closed else session.pipeline.answer_with(pending, produce)
