"""Generates deploy/kubernetes* from the Helm chart: `make helm`, then `python -m tools.manifests`.

It also generates the Dockerfiles for the root and for Railway. A test checks that they are current.
The files kustomization.yaml are written by hand, since users edit them.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).parents[1]
DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm/riverbus"
ROOT_DOCKERFILE = ROOT / "Dockerfile"
RAILWAY = DEPLOY / "railway/Dockerfile"
HELM = ROOT / ".venv-peers/helm/bin/helm"
_HEADER = (
    "# Generated from deploy/helm/riverbus by `python -m tools.manifests`. Put your changes in kustomization.yaml.\n"
)


class ChartError(Exception):
    """What Helm printed when it refused the chart or its values."""


def helm(*arguments: str | Path, values: Mapping[str, Any]) -> str:
    """Runs `lint` or `template` for the oldest Kubernetes that the chart supports, and returns the output."""
    command = [HELM, *arguments, "--kube-version", "1.31.0", "--values", "-"]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)
    if done.returncode:
        raise ChartError(done.stdout + done.stderr)
    return done.stdout


def manifests() -> dict[Path, str]:
    """Returns the text of each generated file."""
    plain = _render({})
    with_edges = _render({"edges": {"enabled": True}})
    files = {f"kubernetes/{name}": text for name, text in plain.items()}
    files["kubernetes-edges/edges.yaml"] = with_edges["edges.yaml"]
    files["kubernetes-edges/homes.yaml"] = _patch(plain["statefulset.yaml"], with_edges["statefulset.yaml"])
    return {DEPLOY / name: _HEADER + text for name, text in files.items()}


def root_dockerfile() -> str:
    """Returns the Dockerfile for `docker build .`. It is a copy, because Git for Windows writes a link as text."""
    text = (DEPLOY / "Dockerfile").read_text(encoding="utf-8")
    return f"# Generated from deploy/Dockerfile by `python -m tools.manifests`.\n{text}"


def railway_dockerfile() -> str:
    """Returns the Dockerfile without VOLUME. Railway refuses a file that has it, so no build argument would do."""
    text = (DEPLOY / "Dockerfile").read_text(encoding="utf-8")
    steps = re.sub(r"\A(#.*\n)+|^VOLUME .*\n", "", text, flags=re.MULTILINE)
    return (
        f"# Generated from deploy/Dockerfile by `python -m tools.manifests`. See docs/reference/containers.md.\n{steps}"
    )


def _render(values: Mapping[str, Any]) -> dict[str, str]:
    """Returns the output of each template, with its comments."""
    output = helm("template", "riverbus", CHART, values=values)
    documents: dict[str, list[str]] = {}
    for part in re.split(r"^---\n# Source: riverbus/templates/", output, flags=re.MULTILINE)[1:]:
        name, _, text = part.partition("\n")
        documents.setdefault(name, []).append(text.strip() + "\n")
    return {name: "---\n".join(texts) for name, texts in documents.items()}


def _patch(before: str, after: str) -> str:
    """Returns the patch by which kustomize makes the nodes homes of edges."""
    old, new = yaml.safe_load(before), yaml.safe_load(after)
    target = {"apiVersion": old["apiVersion"], "kind": old["kind"], "metadata": {"name": old["metadata"]["name"]}}
    text = yaml.safe_dump(target | _additions(old, new), sort_keys=False, default_flow_style=None)
    return f"# Gives the nodes a port for edges. Its certificate needs the names of the homes in edges.yaml.\n{text}"


def _additions(old: Any, new: Any) -> Any:
    """Returns what only `new` has. The items of a list are matched by their names, which they keep."""
    if isinstance(old, dict):
        changed = [key for key in new if key == "name" or new[key] != old.get(key)]
        return {key: _additions(old.get(key), new[key]) for key in changed}
    if isinstance(old, list):
        by_name = {item["name"]: item for item in old}
        return [_additions(by_name.get(item["name"]), item) for item in new if item not in old]
    return new


if __name__ == "__main__":
    if not HELM.exists():
        sys.exit("Helm is not installed: run `make helm`")
    for path, content in manifests().items():
        path.write_text(content, encoding="utf-8")
    ROOT_DOCKERFILE.write_text(root_dockerfile(), encoding="utf-8")
    RAILWAY.write_text(railway_dockerfile(), encoding="utf-8")
