"""The files of deploy/ and .github/, read by tools that know their formats."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from riverbus.core.access.apps import generated_prefix
from riverbus.runtime.config import machine
from riverbus.runtime.config.config import Config
from riverbus.units import parse_bytes
from tests.deploy.test_clusters import nodes_with_edges
from tools.manifests import RAILWAY, ROOT_DOCKERFILE, railway_dockerfile, root_dockerfile

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
WORKFLOWS = ROOT / ".github" / "workflows"
KUBERNETES = ("1.31", kubernetes_validate.latest_version())  # the oldest one that the manifests are for, and the newest
PROGRAMS = Path(sys.executable).parent


def said(*command: str | Path) -> str:
    """What a program prints. It must end well."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert done.returncode == 0, done.stdout
    return done.stdout


def test_hadolint_finds_nothing_in_the_dockerfile() -> None:
    assert said(PROGRAMS / "hadolint", DEPLOY / "Dockerfile", RAILWAY) == ""


def test_the_dockerfile_at_the_root_is_current() -> None:
    assert ROOT_DOCKERFILE.read_text() == root_dockerfile(), "run python -m tools.manifests"


def test_the_dockerfile_for_railway_lacks_only_the_volume() -> None:
    assert RAILWAY.read_text() == railway_dockerfile(), "run python -m tools.manifests"
    steps = [line for line in (DEPLOY / "Dockerfile").read_text().splitlines() if not line.startswith("#")]
    assert [line for line in steps if line not in RAILWAY.read_text().splitlines()] == ["VOLUME /data"]


@pytest.mark.parametrize(
    ("schema", "files"),
    [("compose-spec", sorted(DEPLOY.rglob("compose.yaml"))), ("github-workflows", sorted(WORKFLOWS.iterdir()))],
)
@pytest.mark.full
def test_compose_file_and_workflows_follow_their_schemas(schema: str, files: list[Path]) -> None:
    said(PROGRAMS / "check-jsonschema", "--builtin-schema", f"vendor.{schema}", *files)


@pytest.mark.parametrize("version", KUBERNETES)
@pytest.mark.full
def test_kubernetes_knows_every_field_of_the_manifests(version: str) -> None:
    folder = DEPLOY / "kubernetes"
    listed = yaml.safe_load((folder / "kustomization.yaml").read_text())["resources"]
    assert {*listed, "kustomization.yaml"} == {file.name for file in folder.iterdir()}
    for name in listed:
        for resource in yaml.safe_load_all((folder / name).read_text()):
            kubernetes_validate.validate(resource, version, strict=True)
    for resource in (nodes_with_edges(), *yaml.safe_load_all((DEPLOY / "kubernetes-edges/edges.yaml").read_text())):
        kubernetes_validate.validate(resource, version, strict=True)


@pytest.mark.needs("systemd-analyze")
@pytest.mark.parametrize(("name", "instance"), [("riverbus", ""), ("riverbus-edge@", "1")])
def test_systemd_finds_nothing_in_the_unit(tmp_path: Path, name: str, instance: str) -> None:
    unit = (DEPLOY / "systemd" / f"{name}.service").read_text()
    installed = unit.replace("/opt/riverbus/bin/riverbus", str(PROGRAMS / "riverbus"))
    assert installed != unit
    (file := tmp_path / f"{name}{instance}.service").write_text(installed)
    assert said("systemd-analyze", "verify", "--man=no", file) == ""


def test_a_worker_that_is_killed_for_memory_does_not_stop_its_service() -> None:
    assert "OOMPolicy=continue" in (DEPLOY / "systemd" / "riverbus.service").read_text().splitlines()


@pytest.mark.parametrize("cores", [2, 8, 96])
def test_the_budgets_of_a_container_fit_its_memory_with_workers(monkeypatch: pytest.MonkeyPatch, cores: int) -> None:
    [pod] = nodes_with_edges()["spec"]["template"]["spec"]["containers"]
    service = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]["node-1"]
    monkeypatch.setattr(machine, "usable_cores", lambda: cores)
    for memory, variables in (
        (pod["resources"]["limits"]["memory"], {each["name"]: each.get("value") for each in pod["env"]}),
        (f"{service['mem_limit']}b", service["environment"]),
    ):
        monkeypatch.setattr(machine, "memory_bytes", lambda memory=memory: parse_bytes(memory))
        node, retained = {"workers": variables["RIVERBUS_NODE_WORKERS"]}, variables.get("RIVERBUS_LIMITS_RETAINED", 0)
        config = Config(file={"node": node, "limits": {"retained": retained}})
        assert machine.retained_of(config) <= machine.capacity_of(config).retained
        assert machine.memory_warnings(config) == {}


@pytest.mark.needs("bash", "sed")
def test_a_release_makes_links_that_work_on_the_package_index(tmp_path: Path) -> None:
    """There the README stands without the other files, and the address of the repository is known at a release only."""
    steps = yaml.safe_load((WORKFLOWS / "release.yml").read_text())["jobs"]["packages"]["steps"]
    (script,) = [step["run"] for step in steps if step.get("name") == "Name the repository"]
    for name in ("README.md", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    variables = {"GITHUB_SERVER_URL": "https://forge.example", "GITHUB_REPOSITORY": "a/bus", "GITHUB_REF_NAME": "v1"}
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, env={**os.environ, **variables}, check=True)
    links = re.findall(r"\]\(([^)]+)\)", (tmp_path / "README.md").read_text())
    assert "https://forge.example/a/bus/blob/v1/docs/operate/security.md" in links
    assert (
        "https://forge.example/a/bus/raw/v1/docs/images/chat.png" in links
    )  # the other address is a page about the picture
    assert {link.partition("://")[0] for link in links} == {"https"}
    project = tomllib.loads((tmp_path / "pyproject.toml").read_text())["project"]
    assert project["urls"] == {"Repository": "https://forge.example/a/bus"}


def test_a_release_publishes_only_after_all_other_jobs_have_passed() -> None:
    workflow = yaml.safe_load((WORKFLOWS / "release.yml").read_text())
    jobs = workflow["jobs"]
    (writer,) = [name for name in jobs if "write" in jobs[name].get("permissions", workflow["permissions"]).values()]
    assert {writer, *jobs[writer]["needs"]} == set(jobs)
    assert jobs[writer]["if"] == "github.ref_type == 'tag'"


def test_kubernetes_gives_each_node_its_own_machine() -> None:
    spec = yaml.safe_load((DEPLOY / "kubernetes" / "statefulset.yaml").read_text())["spec"]
    rules = {rule["topologyKey"]: rule for rule in spec["template"]["spec"]["topologySpreadConstraints"]}
    rule = rules["kubernetes.io/hostname"]
    assert (rule["maxSkew"], rule["minDomains"], rule["whenUnsatisfiable"]) == (1, spec["replicas"], "DoNotSchedule")


def test_a_small_server_gets_private_secrets_once_and_only_for_a_domain(tmp_path: Path) -> None:
    script, settings = shutil.copy(DEPLOY / "server/configure", tmp_path), tmp_path / ".env"
    for wrong in ("", "--help", "https://bus.example.com", "a\nB=c"):
        assert subprocess.run([script, wrong], capture_output=True).returncode == 2
    said(script, "bus.example.com")
    written = settings.read_text()
    variables = dict(line.split("=") for line in written.splitlines())
    required = set(re.findall(r"\$\{(\w+):\?", (DEPLOY / "server/compose.yaml").read_text()))
    assert set(variables) == required | {"RIVERBUS_APP_KEY", "RIVERBUS_APP_PREFIX"}
    assert re.fullmatch("[0-9a-f]{48}", variables["RIVERBUS_APP_KEY"])
    assert variables["RIVERBUS_APP_PREFIX"] == generated_prefix("1")
    assert len(set(variables.values())) == len(variables)
    assert settings.stat().st_mode & 0o777 == 0o600
    assert subprocess.run([script, "localhost"], capture_output=True).returncode == 1
    assert settings.read_text() == written


@pytest.mark.parametrize("is_new", [True, False])
def test_compose_writes_only_credentials_for_a_new_or_an_existing_cluster(tmp_path: Path, is_new: bool) -> None:
    (script,) = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]["settings"]["command"]
    script = script.replace("$$", "$").replace("cd /data", "").replace("riverbus config password", "cat")
    if not is_new:
        (tmp_path / "secret").write_text("of an earlier release")
        (tmp_path / "app-secret").write_text("of an earlier release")
        (tmp_path / "lease-reads").touch()  # release 0.8 left this marker
    keys = set()
    for _ in range(2):
        subprocess.run(["sh", "-euc", script], cwd=tmp_path, env={**os.environ, "PASSWORD": "a"}, check=True)
        settings = tomllib.loads((tmp_path / "riverbus.toml").read_text())
        [app] = settings["app"]
        assert (set(settings), app.pop("client_events"), app.pop("open_history")) == ({"user", "app"}, False, [])
        assert set(app) == {"id", "key", "secret", "prefix"}
        assert re.fullmatch("[0-9a-f]{20}" if is_new else "app-key", app["key"])
        assert app["prefix"] == (generated_prefix("1") if is_new else "1:")
        keys.add(app["key"])
    assert len(keys) == 1


def test_a_small_server_overrides_only_those_settings_that_its_upgrade_refuses() -> None:
    services = yaml.safe_load((DEPLOY / "server/compose.yaml").read_text())["services"]
    (refused,) = re.findall(r"RIVERBUS_\((.*?)\)", (DEPLOY / "server/upgrade").read_text())
    for node in (services[f"node-{number}"] for number in (1, 2, 3)):
        fixed = {name for name, value in node["environment"].items() if not str(value).startswith(f"${{{name}")}
        assert node["env_file"] == ".env"
        assert fixed == {f"RIVERBUS_{name}" for name in refused.split("|")}
