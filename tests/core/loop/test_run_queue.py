"""The run queue bounds a turn, and starves no task."""

from collections import Counter

from riverbus.core.loop.run_queue import RunQueue
from riverbus.limits import QUANTUM_US, TURN_BUDGET_US


def task(spent, name, cost, steps=10**6):
    for _ in range(steps):
        spent[name] += cost
        yield cost


def test_tasks_get_equal_time_whatever_their_steps_cost():
    queue, spent = RunQueue(), Counter()
    for name, cost in enumerate([5, 50, 500, QUANTUM_US] * 3):
        queue.add(task(spent, name, cost))
    for _ in range(30):
        before = spent.total()
        assert queue.run()
        assert TURN_BUDGET_US <= spent.total() - before <= TURN_BUDGET_US + QUANTUM_US
    assert max(spent.values()) - min(spent.values()) <= 2 * QUANTUM_US


def test_a_short_task_does_not_wait_behind_long_ones():
    queue, spent = RunQueue(), Counter()
    for name in range(40):
        queue.add(task(spent, name, QUANTUM_US))
        queue.run()
    queue.add(task(spent, "short", 5, steps=1))
    queue.run()
    assert spent["short"] == 5


def test_a_flood_of_new_tasks_does_not_starve_a_long_one():
    queue, spent = RunQueue(), Counter()
    queue.add(task(spent, "long", QUANTUM_US))
    for _ in range(10):
        for _ in range(200):
            queue.add(task(spent, "new", 100, steps=1))
        queue.run()
    assert spent["long"] == 10 * QUANTUM_US
