"""Checks streams that have writers (answer_workload.py) against what the writers sent and the committed log entries.

- W1: A reader that reaches the end without an error has exactly the messages of one writer that ended as complete or
  stopped, preceded by any earlier messages from which that writer continued.
- W2: Once the cluster is healthy, every stream of a crashed writer ends within the lease duration plus the retry
  period.
- W3: A stream is never abandoned if its writer could reach the leader the whole time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from riverbus.commands import LeaseRenew, StreamLapse, StreamTake, StreamVerdict, StreamWrite, StreamWritten, written_of
from riverbus.core.ports.results import AppliedEntry
from riverbus.sim.cluster import SimCluster

_SLACK_S = 1.0  # for ticks, the commit of the end, and clocks that drift


@dataclass(eq=False)
class Program:
    """A process of the application. All its streams are in one shard, and have one lease."""

    lease: bytes
    lease_s: float
    awake_from: float = 0.0  # in the future while it is frozen, and infinite once it is dead
    runs: list[JobRun] = field(default_factory=list)


@dataclass(eq=False)
class JobRun:
    """What one writer knows. A message is a number."""

    program: Program
    take: StreamTake
    attempt: int = 0  # 0 until it has the stream
    given: int = 0  # the number of messages that it continues
    text: list[int] | None = None  # those, once it has read them, and all that it has sent
    acknowledged: int = 0  # so many of them are surely stored
    number: int = 1  # of its request
    request: StreamWrite | None = None  # it is repeated until it has an outcome; the last one stays
    thinks_until: float = 0.0
    is_over: bool = False


@dataclass(eq=False)
class JobAnswer:
    """The stream of one job, and all runs of that job."""

    key: bytes
    began_at: float
    runs: list[JobRun] = field(default_factory=list)
    is_stop_sent: bool = False
    left_at: float = inf  # from then on the job is not repeated


class AnswerChecker:
    def __init__(self, world: SimCluster) -> None:
        self.runs: dict[bytes, JobRun] = {}  # by the writer's id
        self._world = world
        self._last: dict[bytes, JobRun] = {}  # by key: who has last taken it in this cluster's log
        self._open: dict[bytes, JobRun] = {}  # those of them whose streams are open
        self._failed_at: dict[JobRun, float] = {}
        self._renewed_at: dict[bytes, float] = {}  # by lease
        self._shown: list[tuple[JobAnswer, list[int]]] = []

    # --- W1 -----------------------------------------------------------------------------------------------------------

    def on_continued(self, answer: JobAnswer, values: list[int]) -> None:
        """Checks the messages that a writer was given to continue."""
        if not any(_is_start_of(run, values) for run in answer.runs):
            self._world.say("W1", answer.key.decode(), f"a writer continues {values}, which no attempt has left")

    def on_whole(self, answer: JobAnswer, values: list[int]) -> None:
        """Notes what a reader has at an end without an error. Its writer may still wait for acknowledgements."""
        self._shown.append((answer, values))

    def finish(self) -> None:
        """Checks all that readers have taken for whole answers."""
        for answer, values in self._shown:
            last = self._last.get(answer.key)
            runs = answer.runs if last is None or last.text is None else [last]
            is_complete = any(run.request and run.request.closes and run.text == values for run in runs)
            is_stopped = answer.is_stop_sent and any(_is_start_of(run, values) for run in runs)
            if not is_complete and not is_stopped:
                texts = [run.text for run in answer.runs]
                self._world.say("W1", answer.key.decode(), f"a reader ended with {values}, and writers sent {texts}")

    # --- W2 and W3 ----------------------------------------------------------------------------------------------------

    def on_entry(self, applied: AppliedEntry) -> None:
        """Follows who holds which stream. Call it once for each committed entry."""
        for batch in applied.results:
            for op, outcome in zip(batch.ops, batch.outcomes, strict=True):
                if type(op) is LeaseRenew:
                    self._renewed_at[op.lease] = self._world.clock.now
                elif type(op) is StreamLapse and outcome == 1:
                    self._on_lapse(op)
                elif type(op) is StreamTake and isinstance(outcome, bytes):
                    self._on_take(op, written_of(outcome))
                elif type(op) is StreamWrite and op.key in self._open and isinstance(outcome, bytes):
                    self._on_write(op, written_of(outcome))

    def _on_take(self, take: StreamTake, written: StreamWritten) -> None:
        if written.verdict is StreamVerdict.DONE:
            self._last[take.key] = self._open[take.key] = self.runs[take.writer]
            self._renewed_at[take.terms.lease] = self._world.clock.now

    def _on_write(self, write: StreamWrite, written: StreamWritten) -> None:
        now = self._world.clock.now
        if write.producer is not None:
            run = self.runs[write.producer.id]
            self._renewed_at[run.program.lease] = now
            if write.verb != "write" or written.verdict is StreamVerdict.SEQUENCE_GAP:
                self._failed_at.setdefault(run, now)
        if written.is_closed:
            del self._open[write.key]

    def _on_lapse(self, lapse: StreamLapse) -> None:
        world = self._world
        run = self.runs[lapse.writer]
        is_abandoned = lapse.lease == run.program.lease  # or else its time to retry is over
        if not is_abandoned or not run.take.terms.retry_ms:
            self._open.pop(lapse.key, None)
        if not is_abandoned:
            return
        world.tally.answers_abandoned += 1
        self._failed_at[run] = world.clock.now
        calm_s = min(map(world.calm.lasted_s, world.servers()), default=0.0)
        in_reach_s = min(calm_s, world.clock.now - run.program.awake_from)
        if not run.is_over and in_reach_s > run.program.lease_s:
            world.say("W3", lapse.key.decode(), f"its writer was abandoned after {in_reach_s:.1f} s within reach")

    def poll(self) -> None:
        """Checks that no stream is open for longer than its lease or its time to retry allows."""
        world = self._world
        for key, run in list(self._open.items()):
            if run in self._failed_at:
                since, allowed_s = self._failed_at[run], run.take.terms.retry_ms / 1000
            else:
                since, allowed_s = self._renewed_at[run.program.lease], run.program.lease_s
            silent_s = world.clock.now - since
            bound_s = allowed_s + _SLACK_S
            if silent_s > bound_s and max(map(world.calm.lasted_s, world.nodes)) > bound_s:
                world.say("W2", key.decode(), f"it is open after {silent_s:.1f} s, where {allowed_s:g} s are allowed")
                del self._open[key]


def _is_start_of(run: JobRun, values: list[int]) -> bool:
    """True if the run's text begins with these messages, and they include all that were acknowledged."""
    return (run.text or [])[: len(values)] == values and len(values) >= run.acknowledged
