"""Seeded bugs in the writers of streams."""

from unittest.mock import patch

from riverbus.commands import StreamVerdict
from riverbus.core.cluster import expired_leases
from riverbus.core.state.keys.leases import LeaseIndex
from riverbus.core.state.streams import attempts, ends, http_producers
from riverbus.sim.swarm import BACKUP
from tests.sim.mutants import Mutant
from tests.sim.stream_mutants import AT_NODES

WRITERS = AT_NODES | {"stream_readers": 1}
RESTORED_WRITERS = WRITERS | {"fault_kinds": (BACKUP,), "fault_pace_s": 3.0}


def restart_keeps_the_messages():
    open_ = attempts._open
    return patch.object(attempts, "_open", lambda space, found, take: open_(space, found, take._replace(again="")))


def failure_leaves_no_error():
    return patch.object(ends, "FAILURES", ())


def writer_goes_on_behind_a_gap():
    judge = http_producers.judge

    def careless(last, producer):
        verdict, numbers = judge(last, producer)
        is_hidden = verdict is StreamVerdict.SEQUENCE_GAP and producer.id.startswith(b"writer")
        return StreamVerdict.DONE if is_hidden else verdict, numbers

    return patch.object(http_producers, "judge", careless)


def lease_lasts_twice_as_long():
    has_lapsed = expired_leases._has_lapsed
    return patch.object(expired_leases, "_has_lapsed", lambda lease, silent_s: has_lapsed(lease, silent_s / 2))


def renewal_is_ignored():
    return patch.object(LeaseIndex, "renew", lambda leases, id_: None)


ANSWER_MUTANTS = {
    "restart keeps the messages": Mutant(restart_keeps_the_messages, ("W1",), WRITERS),
    "failure leaves no error": Mutant(failure_leaves_no_error, ("W1",), WRITERS),
    "writer goes on behind a gap": Mutant(writer_goes_on_behind_a_gap, ("M9",), RESTORED_WRITERS),
    "lease lasts twice as long": Mutant(lease_lasts_twice_as_long, ("W2",), WRITERS),
    "renewal is ignored": Mutant(renewal_is_ignored, ("W3",), WRITERS),
}
