"""The clusters of deploy/compose.yaml and deploy/kubernetes/, each with exactly its names, variables and volumes."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml

from riverbus.runtime.provision.authority import CertificateAuthority, key_pem, new_key
from tests.deploy import image
from tests.deploy.containers import Container, Network, network

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
PAGE = ROOT / "docs/start/install.md"
PASSWORD = 'a "hard" \\ $pass word'
USER = f"[[user]]\nname = 'default'\npassword = '{PASSWORD}'\n"
APP = "[[app]]\nid = '1'\nkey = 'app-key'\nsecret = 'a secret of the backend'\n"
LOGIN = "redis://:a%20%22hard%22%20%5C%20%24pass%20word@"

# Asks as the kubelet does it, again and again: PORT/PATH...
KUBELET = """
import select, sys
from contextlib import suppress
from http.client import HTTPConnection

def is_well(port, path):
    with suppress(OSError):
        connection = HTTPConnection(sys.argv[1], int(port), timeout=5)
        connection.request("GET", "/" + path)
        return connection.getresponse().status == 200

for probe in sys.argv[2:]:
    port, _, path = probe.partition("/")
    while not is_well(port, path):
        select.select([], [], [], 0.1)
"""
BROWSER = """
import sys
from websockets.sync.client import connect

with connect(f"ws://{sys.argv[1]}/app/app-key?protocol=7", origin="https://shop.example") as socket:
    assert "pusher:connection_established" in socket.recv(30)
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
    lan.run(shown[0][0], ["python", "-c", KUBELET, "127.0.0.1", "9601/readyz"])
    for name, command, answer in shown:
        found = lan.run(name, shlex.split(command.replace("redis://:secret@", LOGIN)))
        assert re.sub(r"\d", "0", found) == re.sub(r"\d", "0", answer) + "\n"


def check_edge(lan: Network, name: str) -> None:
    lan.run(name, ["python", "-c", KUBELET, "127.0.0.1", "9601/readyz"])
    assert lan.run(name, ["riverbus", "log", "chat", "--url", f"{LOGIN}127.0.0.1:6380"]) == "hello\n"
    lan.run(name, ["python", "-c", BROWSER, "127.0.0.1:6001"])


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


def write_secrets(path: Path, volumes: list[dict[str, Any]], settings: dict[str, str]) -> None:
    authority, key = CertificateAuthority.create("ca"), new_key()
    certificate = authority.issue("nodes", key, [f"riverbus-{number}.riverbus-nodes" for number in (1, 2, 3)], 1)
    secrets = {
        "riverbus": {name: text.encode() for name, text in settings.items()},
        "riverbus-edge": {"secret": b"a secret of the edges", "ca.pem": authority.pem},
        "riverbus-gateway-tls": {"tls.crt": certificate, "tls.key": key_pem(key)},
    }
    for volume in volumes:
        (path / volume["name"]).mkdir()
        for name, content in secrets[volume["secret"]["secretName"]].items():
            (path / volume["name"] / name).write_bytes(content)
            (path / volume["name"] / name).chmod(volume["secret"]["defaultMode"])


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
        check_what_the_page_shows(lan, "docker compose")
        lan.run("node-2", image.health_check(), image.environment())
        for name in ("node-1", "node-2", "node-3"):
            (published, resp), (_, http) = (port.rsplit(":", 1) for port in services[name]["ports"])
            assert lan.run("settings", ["python", "-c", ADVERTISED, f"{LOGIN}{name}:{resp}"]) == published
            lan.run("settings", ["python", "-c", BROWSER, f"{name}:{http}"])
        check_edge(lan, "edge-2")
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
    spec = nodes_with_edges()["spec"]
    deployment, *_ = yaml.safe_load_all((DEPLOY / "kubernetes-edges" / "edges.yaml").read_text())
    (edge,) = deployment["spec"]["template"]["spec"]["containers"]
    pod = spec["template"]["spec"]
    (node,) = pod["containers"]
    settings = {"secret": "a secret of the tests", "admin-token": "a token", "riverbus.toml": USER + APP}
    write_secrets(tmp_path, pod["volumes"], settings)

    def variable(item: dict[str, Any], number: int) -> str:
        match item:
            case {"value": str(value)}:
                return value.replace("$(RIVERBUS_NODE_ID)", str(number)).replace("$(NAMESPACE)", "shop")
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}}:
                return "shop"
            case {"valueFrom": {"secretKeyRef": {"key": key}}}:
                return settings[key]
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']"}}}:
                return str(number)
        raise AssertionError(item)

    first = spec["ordinals"]["start"]
    pods = {f"riverbus-{number}": number for number in range(first, first + spec["replicas"] + 2)}  # two join later
    with network(
        tmp_path, {**{name: f"{name}.{spec['serviceName']}" for name in pods}, "kubelet": "", "edge": ""}
    ) as lan:

        def start(name: str, number: int, command: Sequence[str] = image.command(), of: Any = node) -> Container:
            (tmp_path / name).mkdir(exist_ok=True)
            folders = {mount["mountPath"]: mount["name"] for mount in of["volumeMounts"]}
            mounts = {place: tmp_path / (name if folder == "data" else folder) for place, folder in folders.items()}
            variables = {item["name"]: variable(item, number) for item in of["env"]}
            return lan.start(name, command, {**image.environment(), **variables}, mounts)

        *founders, fourth, fifth = pods.items()
        for founder in founders:
            start(*founder)
        start("edge", 0, [image.command()[0], *edge["args"]], edge)
        check_what_the_page_shows(lan, "kubectl")
        check_edge(lan, "edge")
        ports = {port["name"]: port["containerPort"] for port in node["ports"]}
        service, _ = yaml.safe_load_all((DEPLOY / "kubernetes" / "services.yaml").read_text())
        resp, http = (f"riverbus-1.riverbus-nodes:{ports[port['targetPort']]}" for port in service["spec"]["ports"])
        assert lan.run("kubelet", ["python", "-c", ADVERTISED, LOGIN + resp]) == resp.replace(":", ".shop.svc:")
        lan.run("kubelet", ["python", "-c", BROWSER, http])
        checks = [node[f"{kind}Probe"]["httpGet"] for kind in ("liveness", "readiness")]
        probes = [f"{ports[check['port']]}{check['path']}" for check in checks]
        joined = [start(*fourth), start(*fifth)]
        for name in ("riverbus-2", "riverbus-4", "riverbus-5"):
            lan.run("kubelet", ["python", "-c", KUBELET, f"{name}.{spec['serviceName']}", *probes])
        ((name, removing),) = re.findall(r"kubectl exec (\S+) -- (.+ member remove .+)", PAGE.read_text())
        assert start(name, pods[name], shlex.split(removing)).ended() == 0
        assert [container.ended() for container in joined] == [4, 4]
