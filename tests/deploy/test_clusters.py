"""The clusters of the Compose file, the manifests and the chart, with exactly their names, variables and volumes."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography.x509.oid import ExtendedKeyUsageOID

from riverbus.runtime.provision.authority import CertificateAuthority, key_pem, new_key
from tests.deploy import image
from tests.deploy.chart import GUIDE_VALUES, render
from tests.deploy.containers import Network, network
from tests.deploy.pods import NAMESPACE, Manifest, Pods, port_of, probes_of
from tests.kit import greeting
from tools.manifests import HELM

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
PAGE = ROOT / "docs/start/install.md"
PASSWORD = 'a "hard" \\ $pass word'
USER = f"[[user]]\nname = 'default'\npassword = '{PASSWORD}'\n"
APP = "[[app]]\nid = '1'\nkey = 'app-key'\nsecret = 'a secret of the backend'\n"
LOGIN = "redis://:a%20%22hard%22%20%5C%20%24pass%20word@"
SETTINGS = {"secret": b"a secret of the tests", "admin-token": b"a token", "riverbus.toml": (USER + APP).encode()}
EDGE_SECRET = {"secret": b"a secret of the edges"}
READY = "http://127.0.0.1:9601/readyz"

# Asks as the kubelet does it, again and again, and verifies no certificate: URL...
KUBELET = """
import select, ssl, sys
from contextlib import suppress
from urllib.request import urlopen

context = ssl._create_unverified_context()

def is_well(url):
    with suppress(OSError):
        return urlopen(url, timeout=5, context=context).status == 200

for url in sys.argv[1:]:
    while not is_well(url):
        select.select([], [], [], 0.1)
"""
# Prints the metrics: URL TOKEN
PROMETHEUS = """
import sys
from urllib.request import Request, urlopen

print(urlopen(Request(sys.argv[1], headers={"Authorization": "Bearer " + sys.argv[2]}), timeout=30).read().decode())
"""
# Prints the address that a node tells Cluster clients as its own.
ADVERTISED = """
import sys, redis

nodes = redis.from_url(sys.argv[1]).cluster("NODES")
print(*[address for address, node in nodes.items() if "myself" in node["flags"]], end="")
"""


def check_what_the_page_shows(lan: Network, tool: str) -> None:
    """docs/start/install.md waits for the nodes, publishes at one and reads at another, and says what they answer."""
    shown = re.findall(rf"^\$ {tool} exec (\S+) (?:-- )?(.+redis://.+)\n(.+)$", PAGE.read_text(), re.MULTILINE)
    assert len(shown) == 2
    for name, command, answer in shown:
        lan.run(name, ["python", "-c", KUBELET, READY])
        found = lan.run(name, shlex.split(command.replace("redis://:secret@", LOGIN)))
        assert re.sub(r"\d", "0", found) == re.sub(r"\d", "0", answer) + "\n"


def check_browser(
    lan: Network, name: str, server: str, environment: dict[str, str] | None = None, key: str = "app-key"
) -> None:
    program = Path(greeting.__file__).read_text()
    command = ["python", "-c", program, f"{server}/app/{key}?protocol=7", "https://shop.example"]
    assert "pusher:connection_established" in lan.run(name, command, environment)


def check_edge(lan: Network, name: str, key: str = "app-key") -> None:
    lan.run(name, ["python", "-c", KUBELET, READY])
    assert lan.run(name, ["riverbus", "log", "chat", "--url", f"{LOGIN}127.0.0.1:6380"]) == "hello\n"
    check_browser(lan, name, "ws://127.0.0.1:6001", key=key)


def nodes_with_edges() -> dict[str, Any]:
    """The StatefulSet, as kustomize patches it: the patch only adds items to lists."""
    names = ("kubernetes/statefulset.yaml", "kubernetes-edges/homes.yaml")
    nodes, patch = (yaml.safe_load((DEPLOY / name).read_text()) for name in names)
    pod, more = (each["spec"]["template"]["spec"] for each in (nodes, patch))
    (container,), (added,) = pod["containers"], more.pop("containers")
    assert (patch["metadata"]["name"], added.pop("name")) == (nodes["metadata"]["name"], container["name"])
    for whole, part in ((pod, more), (container, added)):
        for key, items in part.items():
            whole[key] += items
    return nodes


def issued(authority: CertificateAuthority, certificate: Manifest) -> dict[str, bytes]:
    """Returns the Secret that cert-manager writes for the spec of a Certificate."""
    known = {"server auth": ExtendedKeyUsageOID.SERVER_AUTH, "client auth": ExtendedKeyUsageOID.CLIENT_AUTH}
    usages = [oid for usage, oid in known.items() if usage in certificate["usages"]]
    key = new_key()
    pem = authority.issue(certificate["commonName"], key, certificate["dnsNames"], 90, usages)
    return {"tls.crt": pem, "tls.key": key_pem(key), "ca.crt": authority.pem}


def pod_hosts(nodes: Manifest, more: int = 0) -> dict[str, str]:
    """Returns the pods of a StatefulSet with their host names."""
    spec = nodes["spec"]
    names = [f"{nodes['metadata']['name']}-{spec['ordinals']['start'] + at}" for at in range(spec["replicas"] + more)]
    return {name: f"{name}.{spec['serviceName']}" for name in names}


def interpolated(text: object) -> str:
    """As Docker reads the two forms that the file has."""
    return re.sub(r"(?<!\$)\$\{RIVERBUS_PASSWORD:\?[^}]+\}", lambda _: PASSWORD, str(text)).replace("$$", "$")


@pytest.mark.full
def test_the_cluster_of_the_compose_file_keeps_a_message_and_stops_when_it_is_told(tmp_path: Path) -> None:
    services: dict[str, Any] = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    with network(tmp_path, {name: name for name in services}) as lan:
        for name, service in services.items():
            volumes = {}
            for volume in service["volumes"]:
                source, place, *_ = volume.split(":")
                volumes[place] = tmp_path / source
                volumes[place].mkdir(exist_ok=True)
            program, *default = image.command()
            command = [*service.get("entrypoint", [program]), *map(interpolated, service.get("command", default))]
            variables = {key: interpolated(value) for key, value in service.get("environment", {}).items()}
            container = lan.start(name, command, {**image.environment(), **variables}, volumes)
            if "entrypoint" in service:
                assert container.ended() == 0
        key = (tmp_path / "settings/app-key").read_text()
        check_what_the_page_shows(lan, "docker compose")
        lan.run("node-2", ["python", "-c", KUBELET, READY])
        lan.run("node-2", image.health_check(), image.environment())
        for name in ("node-1", "node-2", "node-3"):
            (published, resp), (_, http) = (port.rsplit(":", 1) for port in services[name]["ports"])
            assert lan.run("settings", ["python", "-c", ADVERTISED, f"{LOGIN}{name}:{resp}"]) == published
            check_browser(lan, "settings", f"ws://{name}:{http}", key=key)
        check_edge(lan, "edge-2", key)
        lan.run("edge-2", image.health_check(), image.environment())
        nodes = lan.containers[2:7]
        for node in nodes:  # at once, as `docker compose down` does it
            node.stop()
        assert [node.ended() for node in nodes] == [0] * 5


@pytest.mark.full
@pytest.mark.variation
def test_the_cluster_of_the_kubernetes_manifests_keeps_a_message_and_is_scaled(
    tmp_path: Path,
) -> None:
    nodes = nodes_with_edges()
    objects = yaml.safe_load_all((DEPLOY / "kubernetes-edges" / "edges.yaml").read_text())
    (edges,) = [each for each in objects if each["kind"] == "Deployment"]
    hosts = pod_hosts(nodes, more=2)  # two join later
    authority = CertificateAuthority.create("ca")
    certificate = {"commonName": "nodes", "dnsNames": list(pod_hosts(nodes).values()), "usages": ["server auth"]}
    gateway = issued(authority, certificate)
    edge = {**EDGE_SECRET, "ca.pem": gateway.pop("ca.crt")}
    with network(tmp_path, {**hosts, "kubelet": "", "edge": ""}) as lan:
        pods = Pods(lan, tmp_path, {"riverbus": SETTINGS, "riverbus-edge": edge, "riverbus-gateway-tls": gateway})
        *founders, fourth, fifth = hosts
        for founder in founders:
            pods.start(nodes, founder)
        pods.start(edges, "edge")
        check_what_the_page_shows(lan, "kubectl")
        check_edge(lan, "edge")
        service, _ = yaml.safe_load_all((DEPLOY / "kubernetes" / "services.yaml").read_text())
        resp, http = (f"{hosts['riverbus-1']}:{port_of(nodes, it['targetPort'])}" for it in service["spec"]["ports"])
        assert lan.run("kubelet", ["python", "-c", ADVERTISED, LOGIN + resp]) == resp.replace(":", ".shop.svc:")
        check_browser(lan, "kubelet", f"ws://{http}")
        joined = [pods.start(nodes, fourth), pods.start(nodes, fifth)]
        for name in ("riverbus-2", "riverbus-4", "riverbus-5"):
            lan.run("kubelet", ["python", "-c", KUBELET, *probes_of(nodes, hosts[name])])
        ((name, removing),) = re.findall(r"kubectl exec (\S+) -- (.+ member remove .+)", PAGE.read_text())
        assert pods.start(nodes, name, shlex.split(removing)).ended() == 0
        assert [container.ended() for container in joined] == [4, 4]


@pytest.mark.needs(HELM)
def test_the_cluster_of_the_chart_serves_clients_probes_and_prometheus_over_tls(tmp_path: Path) -> None:
    objects = render({**GUIDE_VALUES, "nodes": {"workers": 1}}, "a")
    nodes, edges = objects["StatefulSet", "a-riverbus"], objects["Deployment", "a-riverbus-edge"]
    authority = CertificateAuthority.create("ca")
    certificates = [each["spec"] for each in objects.values() if each["kind"] == "Certificate"]
    secrets = {"a-riverbus": SETTINGS, "a-riverbus-edge": EDGE_SECRET}
    secrets |= {each["secretName"]: issued(authority, each) for each in certificates}
    (tmp_path / "ca.pem").write_bytes(authority.pem)
    trust = {"SSL_CERT_FILE": str(tmp_path / "ca.pem")}
    hosts = pod_hosts(nodes)
    names = {pod: f"{host} {host}.{NAMESPACE}.svc" for pod, host in hosts.items()}
    names["a-riverbus-3"] += " a-riverbus"  # the Service
    with network(tmp_path, {**names, "edge": "a-riverbus-edge", "client": ""}) as lan:
        pods = Pods(lan, tmp_path, secrets)
        for pod in hosts:
            pods.start(nodes, pod)
        pods.start(edges, "edge")
        probes = [url for host in hosts.values() for url in probes_of(nodes, host)]
        lan.run("client", ["python", "-c", KUBELET, *probes, *probes_of(edges, "a-riverbus-edge")])

        login = LOGIN.replace("redis:", "rediss:")
        lan.run("client", ["riverbus", "pub", "chat", "hello", "--url", f"{login}a-riverbus-edge:6380"], trust)
        advertised = lan.run("client", ["python", "-c", ADVERTISED, f"{login}a-riverbus:6380"], trust)
        assert lan.run("client", ["riverbus", "log", "chat", "--url", login + advertised], trust) == "hello\n"

        backend = objects["Ingress", "a-riverbus"]["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]
        assert backend == {"name": "a-riverbus-edge", "port": {"name": "http"}}
        for workload, metric in ((nodes, "riverbus_node_ready"), (edges, "riverbus_edge_ready")):
            name = workload["metadata"]["name"]
            check_browser(lan, "client", f"wss://{name}:{port_of(workload, 'http')}", trust)
            (scrape,) = objects["PodMonitor", name]["spec"]["podMetricsEndpoints"]
            token, ca = scrape["authorization"]["credentials"], scrape["tlsConfig"]["ca"]["secret"]
            assert secrets[ca["name"]][ca["key"]] == authority.pem
            address = f"{scrape['tlsConfig']['serverName']}:{port_of(workload, scrape['port'])}"
            arguments = [
                f"{scrape['scheme']}://{address}{scrape['path']}",
                secrets[token["name"]][token["key"]].decode(),
            ]
            assert f"\n{metric} " in lan.run("client", ["python", "-c", PROMETHEUS, *arguments], trust)

        listing = pods.start(nodes, "a-riverbus-1", ["riverbus", "member", "list"])
        assert listing.ended() == 0
        assert all(host in listing.log.read_text() for host in hosts.values())
