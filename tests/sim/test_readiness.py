"""A gateway that reaches no majority says so to its balancer, even if it has no WebSocket clients."""

from tests.sim.test_connections import begun, with_categories  # noqa: F401 - a fixture


def test_gateways_are_unfit_while_they_are_cut_off_but_not_for_a_change_of_home():
    world = begun()
    worker, edge, _ = world.gateways
    edge.link.shut()
    assert not world.clock.run_for(3.0, edge.core.is_unfit)
    others = [node for node in world.nodes if node is not worker.parent]
    for node in others:
        node.crash()
    world.clock.run_for(6.0)
    assert all(each.core.is_unfit() for each in world.gateways)
    for node in others:
        node.start()
    assert world.clock.run_for(15.0, lambda: not any(each.core.is_unfit() for each in world.gateways))
