"""The defaults of a container: ports that its network reaches, a generated password, and advice that fits there.

A container that ran with 0.4 must not open a port or ask for a password after an upgrade. So the defaults hold only
with a setting that 0.4 lacked, or with a volume that began with them. A file in the volume records that.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from riverbus.quoting import echoed
from riverbus.runtime.config import variables
from riverbus.runtime.config.sections import Config
from riverbus.runtime.config.units import EVERYWHERE, Address, parse_address
from riverbus.runtime.disk.files import make_directory, new_file
from riverbus.runtime.disk.identity import FILE_NAME as IDENTITY_NAME

MARK_NAME = "container"
MARK_TEXT = "With node.container, the node of this directory listens on all addresses by default."
_PASSWORD_BYTES = 24


@dataclass(repr=False)
class Defaults:
    """A tree of sections, below all that is stated, and the files by which the next start finds the same ones."""

    settings: dict[str, dict[str, Any]] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)


def edge_defaults(stated: Config, environ: Mapping[str, str]) -> Defaults:
    """Returns the defaults of an edge. Raises ValueError."""
    opens_ports = stated.node.container and _has_inline_secret(stated)
    return Defaults(_listeners(stated, environ) if opens_ports else {})


def node_defaults(stated: Config, environ: Mapping[str, str], has_file: bool) -> Defaults:
    """Returns the defaults of a node, and writes nothing. `has_file`: it has a TOML file. Raises ValueError."""
    defaults, data = Defaults(), stated.node.data
    opens_ports = stated.node.container and _opens_ports(stated, environ, has_file)
    if opens_ports:
        defaults.settings = _listeners(stated, environ) | _peer_listener(stated)
        if not _has(data, IDENTITY_NAME) and not _has(data, MARK_NAME):
            defaults.files[MARK_NAME] = MARK_TEXT
    # Otherwise RIVERBUS_PASSWORD is only the login of commands, which a developer's shell may have for another node.
    wants_password = opens_ports or _has_inline_secret(stated) or not stated.resp.listen.is_loopback
    if _has_logins(stated) or not wants_password:
        return defaults
    password = _login_password(environ)
    if not password and opens_ports and _is_alone(stated):
        password = _generated_password(data, defaults.files)
    if password:
        defaults.settings.setdefault("resp", {})["password"] = password
    return defaults


def _opens_ports(stated: Config, environ: Mapping[str, str], has_file: bool) -> bool:
    data = stated.node.data
    if _has_inline_secret(stated) or _has(data, MARK_NAME):
        return True
    wants_loopback = "listen" in stated.resp.model_fields_set and stated.resp.listen.is_loopback
    if has_file or wants_loopback or _has_logins(stated) or _has(data, IDENTITY_NAME):
        return False
    return _is_alone(stated) or bool(_login_password(environ))


def _has(data: Path, name: str) -> bool:
    return os.path.exists(data / name)  # Path.exists raises an error for a volume that can't be read


def _has_inline_secret(config: Config) -> bool:
    return any((config.resp.password, config.node.secret, config.gateway.secret))


def _has_logins(config: Config) -> bool:
    return any((config.user, config.acl.file, config.resp.password, config.tls.asks_for_certificates))


def _is_alone(config: Config) -> bool:
    return len(config.node.cluster) <= 1 and not config.node.join


def _login_password(environ: Mapping[str, str]) -> str:
    """Returns RIVERBUS_PASSWORD, unless it is that of a user who may have fewer rights than `default`."""
    is_default_user = environ.get(variables.LOGIN_USER, "") in ("", "default")
    return variables.secret_of(variables.LOGIN_PASSWORD, environ) if is_default_user else ""


def _generated_password(data: Path, files: dict[str, str]) -> str:
    """Returns the volume's password. If there is none, this draws one and adds it to `files`."""
    name = variables.PASSWORD_NAME
    if not _has(data, name):
        files[name] = secrets.token_hex(_PASSWORD_BYTES)
        return files[name]
    if not os.access(data / name, os.R_OK):
        raise ValueError(_volume_advice(data))
    return variables.read_line(data / name)


def _listeners(stated: Config, environ: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    ports = {"resp": stated.resp.listen.port, "http": _http_port(stated, environ)}
    if stated.admin.token is not None:
        ports["admin"] = stated.admin.listen.port
    return {section: {"listen": Address(EVERYWHERE, port)} for section, port in ports.items()}


def _http_port(stated: Config, environ: Mapping[str, str]) -> int:
    """Returns PORT, where hosting platforms send requests, unless it points at another port of this process."""
    text = environ.get("PORT", "").strip()
    if not text or "listen" in stated.http.model_fields_set:
        return stated.http.listen.port
    try:
        port = parse_address(f"localhost:{text}").port
    except ValueError:
        raise ValueError(f"PORT: must be a port number, got {echoed(text)}") from None
    is_taken = port in (stated.resp.listen.port, stated.admin.listen.port)
    return stated.http.listen.port if is_taken else port


def _peer_listener(stated: Config) -> dict[str, dict[str, Any]]:
    """Returns the default of `peer.listen`. The node's own name may be the host's, or not be in the DNS yet."""
    own = stated.node.cluster.get(stated.node.id) or stated.peer.advertise
    if own is not None:
        return {"peer": {"listen": own if own.is_loopback else Address(EVERYWHERE, own.port)}}
    joins_over_network = any(not member.is_loopback for member in stated.node.join)
    return {"peer": {"listen": Address(EVERYWHERE, stated.peer_listen.port)}} if joins_over_network else {}


# --- the volume -------------------------------------------------------------------------------------------------------


def prepare_volume(data: Path, files: Mapping[str, str]) -> None:
    """Checks that this user can use the data directory, and adds files of one line to it. Raises ValueError."""
    nearest = next(path for path in (data / IDENTITY_NAME, data, *data.absolute().parents) if os.path.exists(path))
    if not os.access(nearest, os.R_OK | os.W_OK):
        raise ValueError(_volume_advice(data))
    try:
        for name, line in files.items():
            make_directory(data)
            with new_file(data / name) as file:
                file.write(f"{line}\n".encode())
    except OSError as error:
        raise ValueError(f"{data}: cannot be written: {error.strerror or error}") from None


def _volume_advice(data: Path) -> str:
    user, group = os.geteuid(), os.getegid()
    return (
        f"{data}: user {user} can't write there. Mount a writable volume (docker run --volume riverbus:{data}). If it "
        f"is another user's, run as its owner (--user, or RAILWAY_RUN_UID=0 on Railway), or hand it over: "
        f"`chown -R {user}:{group}` on the host, or securityContext.fsGroup in Kubernetes"
    )


def is_on_volume(data: Path) -> bool:
    """Returns whether a directory is on another file system than the container's root."""
    real = data.resolve()
    return any(os.path.ismount(path) for path in (real, *real.parents[:-1]))


# --- what the log says ------------------------------------------------------------------------------------------------


def connection_hints(config: Config) -> dict[str, str]:
    """Returns the fields of the log's line on how to connect. None has a secret."""
    resp, http = config.resp.listen, config.http.listen
    login = ":PASSWORD@" if config.user else ""
    hints = {"redis": f"{'rediss' if config.tls.is_on else 'redis'}://{login}HOST:{resp.port}"}
    if config.user:
        hints["login"] = _password_hint(config)
    origin = config.http.public_url or f"{'https' if config.http.tls.is_on else 'http'}://HOST:{http.port}"
    hints["browsers"] = f"ws{origin.removeprefix('http')}/app/KEY"
    hints["apps"] = f"docker exec CONTAINER riverbus app {'list' if config.app else 'add'}"
    hints["ports"] = f"docker run -p 127.0.0.1:{resp.port}:{resp.port} -p {http.port}:{http.port}"
    for name, section, address in (("redis", "RESP", resp), ("browsers", "HTTP", http)):
        if address.is_loopback:
            hints[name] += f" (loopback only: for the network, set RIVERBUS_{section}_LISTEN=[::]:{address.port})"
    return hints


def _password_hint(config: Config) -> str:
    path, password = config.node.data / variables.PASSWORD_NAME, config.resp.password
    try:
        is_generated = password is not None and variables.read_line(path) == password.get_secret_value()
    except ValueError:
        is_generated = False
    return f"for the password, run: docker exec CONTAINER cat {path}" if is_generated else "the password that you set"
