"""Reads deploy/Dockerfile: what a container of the image starts with."""

from __future__ import annotations

import json
import os
import re
import shlex
from pathlib import Path

DOCKERFILE = Path(__file__).parents[2] / "deploy" / "Dockerfile"


def arguments(instruction: str) -> str:
    """Of an instruction that stands there once."""
    text = DOCKERFILE.read_text().replace("\\\n", " ")
    (found,) = re.findall(rf"^{instruction} (.*)", text, re.MULTILINE)
    return str(found)


def installation(dist: Path, data: Path) -> str:
    """The script of RUN, with this machine's paths for its mounts and its volume, and this user for the image's."""
    mount = r"--mount=type=bind,source=(\S+),target=(\S+)"
    places = {arguments("VOLUME"): data}
    for source, target in re.findall(mount, arguments("RUN")):
        places[target] = dist if source == "dist" else DOCKERFILE.parents[1] / source
    script = re.sub(mount, "", arguments("RUN"))
    script = re.sub("|".join(map(re.escape, places)), lambda found: shlex.quote(str(places[found[0]])), script)
    user, group = arguments("USER").split(":")
    return script.replace(f"--owner {user} --group {group}", f"--owner {os.getuid()} --group {os.getgid()}")


def command() -> list[str]:
    return [*json.loads(arguments("ENTRYPOINT")), *json.loads(arguments("CMD"))]


def health_check() -> list[str]:
    _, _, check = arguments("HEALTHCHECK").partition(" CMD ")
    return [str(word) for word in json.loads(check)]


def environment() -> dict[str, str]:
    name, _, value = arguments("ENV").partition("=")
    return {name: value}
