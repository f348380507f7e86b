"""The checker of one history across keys accepts what a single server can do, and nothing else."""

from random import Random

import pytest

from riverbus.sim.order_checker import CounterAccess, CounterStep, check_order


def step(connection, number, *accesses, during=(0, 1)):
    parsed = [CounterAccess(key.encode(), verb == "INCR", int(value)) for verb, key, value in map(str.split, accesses)]
    return CounterStep(connection, number, *during, tuple(parsed))


IMPOSSIBLE = {
    "both reads overtake their writes": [
        step("ann", 1, "INCR a 1"),
        step("ann", 2, "GET b 0"),
        step("bob", 1, "INCR b 1"),
        step("bob", 2, "GET a 0"),
    ],
    "both writes overtake their reads": [
        step("ann", 1, "GET b 1"),
        step("ann", 2, "INCR a 1"),
        step("bob", 1, "GET a 1"),
        step("bob", 2, "INCR b 1"),
    ],
    "two writes swap": [step("ann", 1, "INCR a 1"), step("ann", 2, "INCR b 1"), step("bob", 1, "GET a 0", "GET b 1")],
    "half a transaction": [step("ann", 1, "INCR a 1", "INCR b 1"), step("bob", 1, "GET a 1", "GET b 0")],
    "a stale read": [step("ann", 1, "INCR a 1"), step("bob", 1, "GET a 0", during=(2, 3))],
}


@pytest.mark.parametrize("steps", IMPOSSIBLE.values(), ids=IMPOSSIBLE)
def test_a_history_that_no_order_explains_is_reported_with_its_steps(steps):
    [violation] = check_order(steps)
    assert violation.rule == "Q4"
    assert all(str(each) in violation.text for each in steps)


@pytest.mark.parametrize("seed", range(20))
def test_any_part_of_a_serial_history_is_accepted(seed):
    random, values, steps = Random(seed), dict.fromkeys((b"a", b"b", b"c"), 0), []
    for now in range(200):
        accesses = []
        for key in random.sample(sorted(values), random.randint(1, 3)):
            is_write = random.random() < 0.5
            values[key] += is_write
            accesses.append(CounterAccess(key, is_write, values[key]))
        during = now - random.uniform(0.1, 9), now + random.uniform(0.1, 9)
        steps.append(CounterStep(random.choice("xyz"), now, *during, tuple(accesses)))
    assert list(check_order(random.sample(steps, 150))) == []
