"""The check for reference cycles finds each kind, and nothing else."""

from tests.kit.cycles import cycles_left


class Owner:
    def steps(self):
        yield


def test_a_cycle_of_containers_is_found():
    with cycles_left() as cycles:
        ring = []
        ring.append(ring)
        del ring
    assert cycles == {"builtins.list": 1}


def test_a_cycle_through_a_paused_generator_is_found():
    with cycles_left() as cycles:
        owner = Owner()
        owner.task = owner.steps()
        next(owner.task)
        del owner
    assert "Owner.steps" in cycles


def test_a_generator_that_is_in_use_is_no_cycle():
    with cycles_left() as cycles:
        task = Owner().steps()
        next(task)
    assert not cycles
