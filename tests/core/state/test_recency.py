"""A `RecencyMap` and its copies behave like independent dicts in the order of their last writes."""

from random import Random

from riverbus.core.state.idempotency.recency import RecencyMap


def test_a_map_and_its_copies_change_independently():
    random = Random(1)
    pairs = [(RecencyMap(), {})]
    for step in range(1, 6000):
        recent, model = random.choice(pairs)
        name = b"%d" % random.randrange(900)
        assert recent.get(name) == model.get(name)
        old = model.pop(name, None)
        if old is not None and step % 3 == 0:
            assert recent.pop(name) == old
        else:
            recent.put(name, step)
            model[name] = step
        if step in (50, 2000, 4000):
            pairs.append((recent.frozen(), dict(model)))
    for recent, model in pairs:
        items = list(model.items())
        assert list(recent.items()) == items
        assert (len(recent), recent.oldest(), recent.newest()) == (len(items), items[0], items[-1])
