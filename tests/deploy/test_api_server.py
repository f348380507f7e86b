"""Installs the chart and the manifests on a real API server, and upgrades the last release's: `make kubernetes`."""

from __future__ import annotations

import secrets

import pytest
import yaml

from tests.deploy.api_server import PROGRAMS, Refused, api_server
from tests.deploy.chart import PLATFORM_VALUES, public_ports
from tests.deploy.pods import container_of
from tests.docs.guides import block
from tests.upgrade.released import extract
from tools.manifests import CHART, DEPLOY, HELM

pytestmark = [pytest.mark.long, pytest.mark.needs(HELM, PROGRAMS)]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with api_server(tmp_path_factory.mktemp("kubernetes")) as kubernetes:
        yield kubernetes


@pytest.fixture
def kubernetes(server):
    """A new namespace that enforces the strictest Pod Security Standard."""
    metadata = {"name": secrets.token_hex(4), "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    server.kubectl("create", "--filename=-", given={"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    return server._replace(namespace=metadata["name"])


def previous_deploy_folder(path):
    extract(path, "deploy")
    return path / "deploy"


def check_upgraded_in_place(before, after):
    for key, old in before.items():
        new = after[key]
        assert new["metadata"]["uid"] == old["metadata"]["uid"]
        if old["kind"] == "Service":
            assert new["spec"] == old["spec"]
        else:
            assert container_of(new)["lifecycle"] == {"preStop": {"sleep": {"seconds": 10}}}
            assert new["spec"]["template"]["spec"]["securityContext"]["fsGroup"] == 10001


def lease_reads(kubernetes):
    variables = container_of(kubernetes.objects()["StatefulSet", "riverbus"])["env"]
    return [each["value"] for each in variables if each["name"] == "RIVERBUS_NODE_LEASE_READS"]


def check_pods_are_admitted(kubernetes, *workloads):
    """Makes each one's pod as its controller would. Some mistakes are refused only then."""
    for workload in workloads:
        pod = workload["spec"]["template"]["spec"]
        for claim in workload["spec"].get("volumeClaimTemplates", ()):
            pod["volumes"].append({"name": claim["metadata"]["name"], "persistentVolumeClaim": {"claimName": "a"}})
        given = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": pod}
        kubernetes.kubectl("create", "--dry-run=server", "--filename=-", given=given)


def test_the_manifests_of_the_previous_release_are_upgraded_in_place(kubernetes, tmp_path):
    kubernetes.kubectl("apply", "--kustomize", previous_deploy_folder(tmp_path) / "kubernetes-edges")
    before = kubernetes.objects()
    kubernetes.kubectl("apply", "--kustomize", DEPLOY / "kubernetes-edges")
    check_upgraded_in_place(before, kubernetes.objects())


@pytest.mark.parametrize("option", ["--reset-values", "--reuse-values"])
def test_the_chart_of_the_previous_release_is_upgraded_in_place(kubernetes, tmp_path, option):
    values = {"edges": {"enabled": True, "service": {"type": "LoadBalancer"}}, "tls": {"enabled": True}}
    kubernetes.deploy(previous_deploy_folder(tmp_path) / "helm/riverbus", values)
    before = kubernetes.objects()
    notes = kubernetes.deploy(CHART, values, option)
    check_upgraded_in_place(before, kubernetes.objects())
    assert lease_reads(kubernetes) == []
    assert "riverbus upgrade finalize" in notes

    kubernetes.deploy(CHART, values, option, "--set=edges.service.publicPorts={http},backup.enabled=true")
    assert public_ports(kubernetes.objects()) == {"riverbus-edge-public": [6001]}


def test_a_service_that_publishes_the_redis_port_keeps_its_address(kubernetes):
    values = {"edges": {"enabled": True, "service": {"type": "LoadBalancer"}}}
    kubernetes.deploy(CHART, values, "--set=edges.service.publicPorts={http,resp}")
    before = kubernetes.objects()
    assert "riverbus-edge still publishes the Redis port" in kubernetes.deploy(CHART, values, "--reset-values")
    check_upgraded_in_place(before, kubernetes.objects())


def test_the_chart_turns_lease_reads_on_only_on_request(kubernetes):
    for value, expected in [("auto", []), (True, ["true"]), (False, ["false"]), ("auto", [])]:
        kubernetes.deploy(CHART, {"nodes": {"leaseReads": value}})
        assert lease_reads(kubernetes) == expected


def test_a_restore_with_all_options_is_installed_and_its_pods_are_admitted(kubernetes):
    kubernetes.kubectl("create", "--filename=-", given=yaml.safe_load(block("helm", "PersistentVolumeClaim")))
    notes = kubernetes.deploy(CHART, PLATFORM_VALUES, "--set=restore.file=latest")
    assert "member add 2 3" in notes
    assert "finalize" not in notes
    check_pods_are_admitted(kubernetes, kubernetes.objects()["StatefulSet", "bus"])

    kubernetes.deploy(CHART, PLATFORM_VALUES)
    objects = kubernetes.objects()
    assert objects["StatefulSet", "bus"]["spec"]["replicas"] == 3
    assert ":" in objects["Service", "bus"]["spec"]["clusterIP"]
    assert public_ports(objects) == {"bus-public": [443], "bus-edge-public": [443]}
    job = objects["CronJob", "bus-backup"]["spec"]["jobTemplate"]
    check_pods_are_admitted(kubernetes, objects["StatefulSet", "bus"], objects["Deployment", "bus-edge"], job)
    with pytest.raises(Refused, match="only for a new installation"):
        kubernetes.deploy(CHART, PLATFORM_VALUES, "--set=restore.file=latest")
