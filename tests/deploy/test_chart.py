"""What the Helm chart renders and refuses. test_clusters.py runs its pods."""

from __future__ import annotations

import json
import re
import socket
import subprocess
import tomllib
from contextlib import closing
from http.client import HTTPConnection

import kubernetes_validate
import pytest
import yaml

from riverbus.limits import NODES_MAX
from riverbus.runtime.admin.dashboard import ALERTS
from riverbus.runtime.config.sections import WORKERS_MAX
from tests.clients.test_alerts import BEGINS, MINUTES, PLANTED, story
from tests.deploy.chart import GUIDE_VALUES, render
from tests.deploy.pods import container_of
from tests.deploy.test_clusters import nodes_with_edges
from tests.deploy.test_files import KUBERNETES, said
from tests.docs.guides import block
from tests.kit.deadlines import deadline
from tools.manifests import CHART, DEPLOY, HELM, ROOT, ChartError, helm, manifests
from tools.reference import CHART_ALERTS, chart_alerts

needs_helm = pytest.mark.needs(HELM)
LABEL = "app.kubernetes.io/name"
CUSTOM_KINDS = ("Certificate", "PodMonitor", "PrometheusRule", "HTTPRoute", "BackendTLSPolicy")  # without schemas here
SCHEDULING = {
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"key": "bus", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}},
    "priorityClassName": "high",
}
ROLE = {
    **SCHEDULING,
    "env": [{"name": "RIVERBUS_LOG_LEVEL", "value": "debug"}],
    "podLabels": {"team": "a", LABEL: "would break the selector"},
    "podAnnotations": {"owner": "a"},
    "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
}
UNUSUAL_VALUES = {
    "imagePullSecrets": [{"name": "registry"}],
    "nodes": {**ROLE, "replicas": 1, "founders": 1, "secretName": "a", "storage": {"className": "fast"}},
    "edges": {**ROLE, "enabled": True, "replicas": None, "secretName": "b", "disruptionBudget": {"enabled": False}},
    "tls": {"enabled": True, "http": False, "nodesSecretName": "c", "edgesSecretName": "d"},
    "ingress": {"enabled": True, "controller": "nginx", "host": "*.example.com"},
    "monitoring": {"enabled": True, "alerts": False},
}


def test_the_chart_has_the_alerts_the_version_and_the_limits_of_the_code():
    assert CHART_ALERTS.read_text() == chart_alerts(), "run python -m tools.reference"
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["version"] == project["version"]
    nodes = json.loads((CHART / "values.schema.json").read_text())["properties"]["nodes"]["properties"]
    assert nodes["replicas"]["maximum"] == NODES_MAX
    assert nodes["workers"]["anyOf"][1]["maximum"] == WORKERS_MAX


@needs_helm
def test_the_manifests_are_current():
    written = {path: path.read_text() for path in DEPLOY.glob("kubernetes*/*") if path.name != "kustomization.yaml"}
    assert written == manifests(), "run python -m tools.manifests"
    assert nodes_with_edges() == render({"edges": {"enabled": True}})["StatefulSet", "riverbus"]


def test_the_manifests_keep_the_names_and_immutable_fields_of_the_last_release():
    files = ["kubernetes/statefulset", "kubernetes/services", "kubernetes/disruptions", "kubernetes-edges/edges"]
    objects = [each for name in files for each in yaml.safe_load_all((DEPLOY / f"{name}.yaml").read_text())]
    specs = {(each["kind"], each["metadata"]["name"]): each["spec"] for each in objects}
    nodes, edges = {LABEL: "riverbus"}, {LABEL: "riverbus-edge"}
    assert {key: spec["selector"] for key, spec in specs.items()} == {
        ("StatefulSet", "riverbus"): {"matchLabels": nodes},
        ("PodDisruptionBudget", "riverbus"): {"matchLabels": nodes},
        ("Service", "riverbus"): nodes,
        ("Service", "riverbus-nodes"): nodes,
        ("Deployment", "riverbus-edge"): {"matchLabels": edges},
        ("PodDisruptionBudget", "riverbus-edge"): {"matchLabels": edges},
        ("Service", "riverbus-edge"): edges,
    }
    assert {name: spec["clusterIP"] for (_, name), spec in specs.items() if "clusterIP" in spec} == {
        "riverbus-nodes": "None"
    }
    stateful = specs["StatefulSet", "riverbus"]
    assert (stateful["serviceName"], stateful["podManagementPolicy"]) == ("riverbus-nodes", "Parallel")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    assert stateful["volumeClaimTemplates"] == [{"metadata": {"name": "data"}, "spec": claim}]


@needs_helm
@pytest.mark.parametrize("values", [{}, GUIDE_VALUES, UNUSUAL_VALUES], ids=["default", "guide", "unusual"])
def test_helm_finds_nothing_and_kubernetes_knows_every_field(values):
    assert "0 chart(s) failed" in helm("lint", "--strict", CHART, values=values)
    for (kind, _), resource in render(values).items():
        if kind not in CUSTOM_KINDS:
            kubernetes_validate.validate(resource, KUBERNETES[0], strict=True)


@needs_helm
def test_values_reach_the_pods():
    objects = render(UNUSUAL_VALUES)
    for kind, name, secrets in (("StatefulSet", "riverbus", "abc"), ("Deployment", "riverbus-edge", "bd")):
        pod = objects[kind, name]["spec"]["template"]
        assert pod["metadata"] == {"labels": {"team": "a", LABEL: name}, "annotations": {"owner": "a"}}
        assert {field: pod["spec"][field] for field in SCHEDULING} == SCHEDULING
        assert [volume["secret"]["secretName"] for volume in pod["spec"]["volumes"]] == list(secrets)
        variables = {item["name"] for item in container_of(objects[kind, name])["env"]}
        assert variables >= {"RIVERBUS_LOG_LEVEL", "RIVERBUS_TLS_CERT"}
        assert "RIVERBUS_HTTP_TLS_CERT" not in variables
    assert "replicas" not in objects["Deployment", "riverbus-edge"]["spec"]
    assert objects.keys().isdisjoint({("PodDisruptionBudget", "riverbus-edge"), ("PrometheusRule", "riverbus")})
    annotations = objects["Ingress", "riverbus"]["metadata"]["annotations"]
    assert annotations["nginx.ingress.kubernetes.io/backend-protocol"] == "HTTP"


@needs_helm
def test_without_edges_the_ingress_leads_to_the_nodes():
    values = {"ingress": {"enabled": True, "controller": "other", "host": "a.example", "annotations": {"a": "b"}}}
    ingress = render(values)["Ingress", "riverbus"]
    assert ingress["metadata"]["annotations"] == {"a": "b"}
    assert ingress["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] == "riverbus"


@needs_helm
def test_more_nodes_restart_no_node():
    three, five = (render({**GUIDE_VALUES, "nodes": {"replicas": count}}) for count in (3, 5))
    assert five["StatefulSet", "riverbus"]["spec"] == {**three["StatefulSet", "riverbus"]["spec"], "replicas": 5}
    assert "riverbus-5.riverbus-nodes" in five["Certificate", "riverbus"]["spec"]["dnsNames"]


@needs_helm
@pytest.mark.parametrize("values", [GUIDE_VALUES, {"edges": {"enabled": True}}], ids=["guide", "edges"])
def test_every_name_and_selector_belongs_to_its_release(values):
    for (kind, name), resource in render(values, "chat").items():
        assert name.startswith("chat-riverbus")
        if kind in ("StatefulSet", "Deployment"):
            container_of(resource).update(name="", image="")
        if kind == "CronJob":
            container_of(resource["spec"]["jobTemplate"]).update(command="", image="")
        if kind != "PrometheusRule":
            assert not re.search(r"(?<!chat-)riverbus(?!\.toml)", json.dumps(resource))


@needs_helm
@pytest.mark.parametrize(
    ("release", "values", "error"),
    [
        ("a", "nodes: {replica: 5}", "nodes.*'replica' not allowed"),
        ("a", "nodes: {founders: 2}", "nodes/founders.*1, 3, 5, 7"),
        ("a", "nodes: {workers: many}", "nodes/workers.*'auto'"),
        ("a", "nodes: {storage: {size: 10GB}}", "nodes/storage/size"),
        ("a", "nodes: {replicas: 1}", "set both to 1"),
        ("a", "nodes: {replicas: 4, disruptionBudget: {maxUnavailable: 2}}", "without a majority: set at most 1"),
        ("a", "nodes: {env: [{name: RIVERBUS_NODE_ID, value: '1'}]}", "sets RIVERBUS_NODE_ID itself"),
        ("a", "edges: {secretName: a-riverbus}", "give the edges their own"),
        ("a", "tls: {enabled: true, edgesSecretName: a-riverbus-tls}", "give the edges their own"),
        ("a", "tls: {issuerRef: {name: ca}}", "set tls.enabled"),
        ("a", "ingress: {enabled: true}", "ingress.host is empty"),
        ("a", "ingress: {host: 'https://a.example'}", "ingress/host"),
        ("a", "httpRoute: {enabled: true}", "name your Gateway"),
        ("a", "nodes: {service: {port: 443}}", "a single public port"),
        ("a", "ipFamilies: [IPv4, IPv6]", "set ipFamilyPolicy"),
        ("a", "backup: {to: /folder}", "backup/to"),
        ("a", "restore: {file: mine.backup, cluster: ab}", "must come with restore.file=latest"),
        ("a", "restore: {file: 's3://other/file'}", "must be in backup.to"),
        ("a", "backup: {keep: 0}", "backup/keep"),
        ("a" * 37, "backup: {enabled: true}", "at most 45 characters"),
        ("a" * 44, "{}", "at most 52 characters"),
        ("riverbus-edge", "{}", "another release"),
    ],
)
def test_a_mistake_gets_an_error_that_names_it(release, values, error):
    with pytest.raises(ChartError, match=error):
        render(yaml.safe_load(values), release)


@pytest.mark.needs(HELM, "promtool")
def test_each_alert_fires_only_for_its_own_release(tmp_path):
    objects = render(GUIDE_VALUES)
    endpoints = [
        objects["PodMonitor", name]["spec"]["podMetricsEndpoints"][0] for name in ("riverbus", "riverbus-edge")
    ]
    (job,) = {rule["replacement"] for each in endpoints for rule in each["relabelings"] if rule["targetLabel"] == "job"}
    (group,) = objects["PrometheusRule", "riverbus"]["spec"]["groups"]
    files = []
    for alert, rule in zip(ALERTS, group["rules"], strict=True):
        assert rule["annotations"] == {"summary": alert.summary, "description": alert.advice}
        others = PLANTED[alert.name]
        own = {series.replace('job="riverbus"', f'job="{job}"'): values for series, values in others.items()}
        answers = {f'count(ALERTS{{job="{job}", alertstate="firing"}})': 1, f'count(ALERTS{{job!="{job}"}})': None}
        case = story(own | others, answers, max(MINUTES, BEGINS.get(alert.name, 0) + alert.minutes + 10))
        (tmp_path / alert.name).write_text(json.dumps({"groups": [{**group, "rules": [rule]}]}))
        files.append(tmp_path / f"{alert.name}.test")
        files[-1].write_text(json.dumps({"rule_files": [alert.name], "tests": [case]}))
    said("promtool", "test", "rules", *files)


@pytest.mark.needs(HELM, "haproxy")
def test_the_ingress_keeps_an_event_source_trying_while_no_pod_is_ready(tmp_path):
    """The rules are those of the guide to proxies, but here all of them are in the backend."""
    snippet = render(GUIDE_VALUES)["Ingress", "riverbus"]["metadata"]["annotations"][
        "haproxy.org/backend-config-snippet"
    ]
    assert set(snippet.splitlines()) <= {line.strip() for line in block("proxies", "tune.bufsize").splitlines()}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        config = tmp_path / "haproxy.cfg"
        frontend = f"frontend browsers\nbind fd@{listener.fileno()}\ndefault_backend pods"
        config.write_text(f"global\nmaxconn 10\ndefaults\nmode http\n{frontend}\nbackend pods\n{snippet}\n")
        with subprocess.Popen(["haproxy", "-f", config], pass_fds=[listener.fileno()]) as haproxy:
            try:
                for path, status in (("/sse/key/chat", 200), ("/apps/1/channels", 503)):
                    with closing(HTTPConnection(*listener.getsockname(), timeout=deadline(30))) as connection:
                        connection.request("GET", path, headers={"Origin": "https://shop.example"})
                        with connection.getresponse() as response:
                            assert response.status == status
                            assert response.headers["Access-Control-Allow-Origin"] == "https://shop.example"
            finally:
                haproxy.kill()
