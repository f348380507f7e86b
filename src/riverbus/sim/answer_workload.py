"""Simulated jobs that write AI answers to streams, and the readers of those streams. answer_checker.py checks them.

Each job has its own stream. A job's writers pause to think, fail or are stopped, and the programs that host them freeze
and crash. A job can be restarted at any time, even while an earlier run of it is still alive. Each request goes to a
random node or gateway.

At the end of the simulation all programs crash, and every reader must then receive the end of its stream.

If a backup is restored, the writers and readers that were active at the time of the backup continue in the new cluster,
as if their last replies had never arrived.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import count, islice
from math import inf
from random import Random
from typing import NamedTuple

from riverbus import commands, limits
from riverbus.commands import WRITER_OUTCOMES, StreamProducer, StreamTake, StreamWrite, StreamWritten, WriterTerms
from riverbus.core.streams.reading import StreamRead
from riverbus.messages.http_streams import NO_MARK, OLDEST, LeaseNews, LeaseRequest, Start
from riverbus.sim.answer_checker import AnswerChecker, JobAnswer, JobRun, Program
from riverbus.sim.browsers import OTHER_APP as APP
from riverbus.sim.reconnecting import ignore
from riverbus.sim.stream_checker import Page
from riverbus.sim.stream_workload import MODES, HttpRequester, StreamClients

_STEP_S = 0.5
_QUEUES = 2  # each has a hash tag, and programs of its own
_JOBS_PER_QUEUE = 2
_TTL_MS = 1000 * limits.STREAM_TTL_S_MAX  # beyond any jump of the clocks
_AGAIN: tuple[commands.Again, ...] = ("", "restart", "restart", "continue", "continue")
_ENDS: tuple[commands.OwnEnd, ...] = ("complete", "complete", "failed", "cancelled")


class _Shown(NamedTuple):
    """The messages that a reader has got of an answer, and the offset from which it goes on."""

    values: tuple[int, ...] = ()
    offset: Start = OLDEST
    mark: int = NO_MARK


class AnswerJobs:
    """Starts, repeats and stops jobs, and lets their programs freeze and die."""

    def __init__(self, clients: StreamClients, random: Random) -> None:
        self.clients = clients
        self.random = random
        self.checker = AnswerChecker(clients.world)
        self.numbers = count(1)  # for messages and ids
        self._world = clients.world
        self._programs: dict[int, Program] = {}  # by queue: the one that gets new runs
        self._jobs: dict[int, JobAnswer] = {}  # by slot
        self._readers: list[_AnswerReader] = []
        self._inherited: list[_AnswerReader] = []

    def begin(self) -> None:
        if not self._world.swarm.stream_readers:
            return
        self._world.observer.entry_watchers.append(self.checker.on_entry)
        self._resume()
        self._step()

    def inherit(self, earlier: AnswerJobs, backup_at: float) -> None:
        """Takes over the jobs that were under way in another cluster when its backup began."""
        self.numbers = earlier.numbers
        self.checker.runs = earlier.checker.runs
        self._inherited = [each for each in earlier._readers if each.answer.began_at <= backup_at < each.answer.left_at]
        for run in self.checker.runs.values():
            run.is_over = True
            run.acknowledged = 0

    def unsettled(self) -> Iterator[str]:
        return (f"{each.name} has got no end" for each in self._readers if not each.is_retired)

    def _resume(self) -> None:
        programs: dict[Program, None] = {}
        for reader in self._inherited:
            self._readers.append(_AnswerReader(self, reader.answer, reader.shown))
            for run in reader.answer.runs:
                run.is_over = False
                programs[run.program] = None
                _AnswerWriter(self, reader.answer, run)
        for program in programs:
            program.awake_from = self._world.clock.now
            _Renewer(self, program)

    def _step(self) -> None:
        self._world.clock.after(_STEP_S, self._step)
        self.checker.poll()
        if self.clients.is_stopped:
            return
        for slot in range(_QUEUES * _JOBS_PER_QUEUE):
            self._step_job(slot, slot % _QUEUES)
        for queue in list(self._programs):
            if self.random.random() < 0.08:
                frozen_s = self.random.choice((1.0, 3.0, 6.0, inf, inf))
                self._programs.pop(queue).awake_from = self._world.clock.now + frozen_s

    def stop(self) -> None:
        """Kills all programs."""
        for run in self.checker.runs.values():
            run.program.awake_from = inf

    def _step_job(self, slot: int, queue: int) -> None:
        now = self._world.clock.now
        answer = self._jobs.get(slot)
        if answer is None:
            key = b"%b{queue-%d}%d" % (APP.stream_prefix, queue, next(self.numbers))
            answer = self._jobs[slot] = JobAnswer(key, now)
            self._readers.append(_AnswerReader(self, answer, _Shown()))
            self._run(answer, queue)
            return
        last = answer.runs[-1]
        if self.random.random() < (0.6 if last.is_over else 0.12):
            if self.random.random() < 0.6:
                self._run(answer, queue)
            else:
                self._jobs.pop(slot).left_at = now

    def _run(self, answer: JobAnswer, queue: int) -> None:
        random = self.random
        if queue not in self._programs:
            lease = b"lease-%d" % next(self.numbers)
            self._programs[queue] = Program(lease, random.choice((3.0, 4.0)), self._world.clock.now)
            _Renewer(self, self._programs[queue])
        program = self._programs[queue]
        terms = WriterTerms(program.lease, int(1000 * program.lease_s), _TTL_MS, random.choice((0, 0, 500, 2000)))
        run = JobRun(program, StreamTake(answer.key, b"writer-%d" % next(self.numbers), terms, random.choice(_AGAIN)))
        self.checker.runs[run.take.writer] = run
        answer.runs.append(run)
        program.runs.append(run)
        _AnswerWriter(self, answer, run)


class _Renewer(HttpRequester):
    """Renews a program's lease, wakes the writers that have lost their streams, and releases those that gave up."""

    def __init__(self, jobs: AnswerJobs, program: Program) -> None:
        super().__init__(jobs.clients, program.lease.decode(), jobs.random)
        self.patience_s = program.lease_s / 4 + 0.3
        self._program = program
        self._news = LeaseNews(0, [])

    @property
    def is_retired(self) -> bool:
        return self._program.awake_from == inf

    def pause_s(self) -> float:
        return 0.05 if self._news.writers else 0.4

    def act(self) -> None:
        program = self._program
        released = [run.take.writer for run in program.runs if run.is_over and run.take.writer in self._news.writers]
        is_idle = not released and all(run.is_over for run in program.runs)
        if is_idle or self.world.clock.now < program.awake_from:
            return
        request = LeaseRequest(program.lease, self._news.position, int(250 * program.lease_s), tuple(released))
        self.connect(self._on_news).renew(program.runs[0].take.key, request)

    def _on_news(self, news: LeaseNews | Exception) -> None:
        if isinstance(news, LeaseNews):
            self._news = news
            for run in self._program.runs:
                if run.take.writer not in news.writers:
                    run.thinks_until = 0.0


class _AnswerWriter(HttpRequester):
    """Takes a stream, reads what it is to continue, and appends until an end."""

    def __init__(self, jobs: AnswerJobs, answer: JobAnswer, run: JobRun) -> None:
        super().__init__(jobs.clients, run.take.writer.decode(), jobs.random)
        self._jobs = jobs
        self._answer = answer
        self._run = run

    @property
    def is_retired(self) -> bool:
        return self._run.is_over or self._run.program.awake_from == inf

    def pause_s(self) -> float:
        return self.random.uniform(0.0, 0.3)

    def act(self) -> None:
        run = self._run
        if self.world.clock.now < max(run.program.awake_from, run.thinks_until):
            return
        if not run.attempt:
            self.connect(self._on_taken).change(run.take)
        elif run.text is None:
            self.connect(self._on_given).read(StreamRead(APP, run.take.key, OLDEST), "page")
        else:
            run.request = run.request or self._next_request(run.text)
            self.connect(partial(self._on_written, run.request, len(run.text))).change(run.request)
        if self.random.random() < 0.1:  # the reply is lost
            self.world.clock.after(0.0, self.leave)

    def _next_request(self, text: list[int]) -> StreamWrite:
        """Draws an append or an end, and adds its messages to the text."""
        run, random = self._run, self.random
        end: commands.OwnEnd = random.choice(_ENDS) if random.random() < 0.15 else ""
        size = random.choice((0, 1, 1, 2, 5)) if end in ("", "complete") else 0
        values = list(islice(self._jobs.numbers, size))
        text += values
        bodies = tuple(commands.stream_entry(b"%d" % value) for value in values)
        producer = StreamProducer(run.take.writer, run.attempt, run.number)
        return commands.write_of_writer(run.take.key, producer, bodies, end)

    def _on_taken(self, written: StreamWritten | Exception) -> None:
        run = self._run
        if not isinstance(written, StreamWritten):
            run.is_over = self.random.random() < 0.2
        elif WRITER_OUTCOMES[written.verdict] != "ok":
            run.is_over = True
        else:
            run.attempt = written.epoch
            run.given = written.seq if run.take.again == "continue" else 0
            run.text = None if run.given else []
            self.world.tally.answers_repeated += run.attempt > 1

    def _on_given(self, page: Page | str | Exception) -> None:
        run = self._run
        if isinstance(page, Exception):
            return
        if isinstance(page, str) or page.attempt != run.attempt or len(page.values) < run.given:
            run.is_over = True
            return
        given = page.values[: run.given]
        self._jobs.checker.on_continued(self._answer, given)
        run.text = given

    def _on_written(self, request: StreamWrite, length: int, written: StreamWritten | Exception) -> None:
        run = self._run
        if not isinstance(written, StreamWritten):
            run.is_over = self.random.random() < 0.1
            return
        outcome = WRITER_OUTCOMES[written.verdict]
        self.world.tally.answers_lost += outcome == "lost"
        if outcome != "ok" or request.verb != "write":
            run.is_over = True
            return
        run.acknowledged = length
        if request.closes:
            run.is_over = True
            return
        run.request = None
        run.number += bool(request.bodies)
        if self.random.random() < 0.08:
            run.thinks_until = self.world.clock.now + self.random.uniform(1.0, 10.0)


class _AnswerReader(HttpRequester):
    """Reads one answer, and may stop it. It clears what it has only if its offset is refused."""

    def __init__(self, jobs: AnswerJobs, answer: JobAnswer, shown: _Shown) -> None:
        super().__init__(jobs.clients, f"reader of {answer.key.decode()}", jobs.random)
        self.answer = answer
        self.shown = shown  # without the page that has the end
        self._checker = jobs.checker
        self._has_ended = False

    @property
    def is_retired(self) -> bool:
        return self._has_ended

    def act(self) -> None:
        key = self.answer.key
        if not self.clients.is_stopped and self.random.random() < 0.04:
            self.answer.is_stop_sent = True
            self.connect(ignore).change(StreamWrite(key, "append", closes=True))
        else:
            read = StreamRead(APP, key, self.shown.offset, mark=self.shown.mark)
            self.connect(self._on_response).read(read, self.random.choice(MODES))

    def _on_response(self, page: Page | str | Exception) -> None:
        if isinstance(page, Page):
            self._on_page(page)
        elif page == "gone":
            self.shown = _Shown()
        elif page == "absent":
            self._has_ended = not self._may_run_again()

    def _on_page(self, page: Page) -> None:
        values = (*self.shown.values, *page.values)
        has_error = bool(values) and type(values[-1]) is not int
        if not page.is_end:
            self.shown = _Shown(values, page.offset, page.mark)
        elif has_error:
            self._has_ended = not self._may_run_again()
        else:
            self._has_ended = True
            self.world.tally.answers_whole += 1
            self._checker.on_whole(self.answer, list(values))

    def _may_run_again(self) -> bool:
        return self.answer.left_at == inf and not self.clients.is_stopped
