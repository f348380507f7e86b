"""With node.may_found, a node founds the first cluster and never a second one. Doctor reports one that exists."""

import pytest

from tests.kit.cluster import make_cluster, operate, supervised

pytestmark = pytest.mark.full


def joining_each_other(path):
    cluster = make_cluster(path, config='[node]\nmay_found = true\nadmit = "secret"')
    for node in cluster.nodes:
        at = node.arguments.index("--cluster")
        del node.arguments[at : at + 2]
        others = [f"127.0.0.1:{other.peer_port}" for other in cluster.nodes if other is not node]
        node.environment["RIVERBUS_NODE_JOIN"] = ",".join(others)
    return cluster


async def check_that_it_waits(node, reason):
    await node.kill()
    said = len(node.log_text())
    await node.start()
    await node.wait_says(reason, said)
    assert not (await node.status())["is_founded"]


async def test_a_node_without_its_disk_founds_no_second_cluster_and_doctor_reports_one(tmp_path):
    async with supervised(joining_each_other(tmp_path)) as cluster:
        first, second, third = cluster.nodes
        assert ["founded the cluster" in node.log_text() for node in cluster.nodes] == [True, False, False]

        await cluster.close()
        first.wipe()
        await check_that_it_waits(first, "cannot reach")
        second.wipe()
        await second.start()
        await check_that_it_waits(first, "does not belong to a cluster yet")
        await second.kill()

        await first.kill()
        others = first.environment.pop("RIVERBUS_NODE_JOIN")
        said = len(third.log_text())
        await first.start()
        await third.start()
        await first.wait_ready()
        await third.wait_says("another cluster", said)
        admin = f"127.0.0.1:{first.admin_port},127.0.0.1:{third.admin_port}"
        await operate(first, "doctor", "--admin", admin, code=2)

        await first.kill()
        first.environment["RIVERBUS_NODE_JOIN"] = others
        said = len(first.log_text())
        await first.start()
        await first.wait_ready()
        await first.wait_says("not admitted to", said)
        assert f"127.0.0.1:{third.peer_port}".encode() in (await first.get("/api/machine"))[1]
        await operate(first, "doctor", code=2)
