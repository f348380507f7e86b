"""Writes a cluster's directory: a folder for each node and edge, one for clients, and one for the authority.

The folders `haproxy` and `prometheus` list the members, so they are written again whenever the directory changes.

Each function prepares all contents before it writes any. They raise OSError, and ValueError for the operator.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import secrets
import shutil
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import msgspec
import tomli_w

from riverbus.core.access.apps import generated_prefix
from riverbus.runtime.config.config import ConfigError, load
from riverbus.runtime.config.units import Address
from riverbus.runtime.disk.files import new_file
from riverbus.runtime.provision.authority import (
    EDGE_USAGES,
    PEER_USAGES,
    CertificateAuthority,
    Key,
    key_pem,
    new_key,
    read_key,
)
from riverbus.runtime.provision.inherited import Inherited
from riverbus.runtime.provision.layout import Layout, Member
from riverbus.runtime.provision.monitoring import prometheus_config
from riverbus.runtime.provision.proxy import haproxy_config, haproxy_scripts
from riverbus.text_files import read_text

Folder = dict[str, bytes]
Settings = dict[str, Any]

_LOOPBACK = ("localhost", "127.0.0.1", "::1")  # in every certificate, for local commands and SSH tunnels
_CREDENTIALS = ("password", "admin-token", "operator-token", "app-key", "app-secret")
_EDGE_SECRETS = "edge-secrets"  # in a node's folder
_GENERATED = "# `riverbus init --add` and `--renew` write this file again.\n\n"
_DRAIN_DELAY = "1500ms"  # longer than the interval of the proxy's health checks
_HEADER = "# Keep this file private. `riverbus config default` explains all settings.\n\n"


def read_layout(directory: Path) -> Layout:
    path = directory / "authority/layout.json"
    try:
        return msgspec.json.decode(read_text(path), type=Layout)
    except FileNotFoundError:
        raise ValueError(f"{path} is missing: --dir must name a directory that `riverbus init` wrote") from None
    except msgspec.DecodeError as error:
        raise ValueError(f"{path} is damaged: {error}. Restore the file that `riverbus init` wrote") from None


def create(
    directory: Path, layout: Layout, days: int, inherited: Inherited | None = None, proxies: Sequence[str] = ()
) -> None:
    if os.path.lexists(directory / "authority"):
        raise ValueError(f"{directory} already has a cluster: use --add, --renew, or another --dir")
    authority = CertificateAuthority.create(f"Riverbus CA {secrets.token_hex(4)}")  # a client may trust several
    credentials = inherited.credentials if inherited else {name: secrets.token_hex(16) for name in _CREDENTIALS}
    settings = _shared_settings(layout, credentials, proxies)
    if inherited:
        settings = _with_inherited(settings, inherited)
    shared = {"ca.pem": authority.pem, "secret": f"{secrets.token_hex(32)}\n".encode()}
    folders = {
        "authority": {"ca.pem": authority.pem, "ca.key": key_pem(authority.key), "layout.json": _json(layout)},
        "client": {"ca.pem": authority.pem} | {name: f"{text}\n".encode() for name, text in credentials.items()},
    }
    for edge in layout.edges:
        folders[edge.folder] = _edge_files(edge, layout, layout.members, settings, authority, days)
    admitted = _secrets_of(layout.edges, folders)
    for member in layout.members:
        folder = shared | _node_files(member, layout, settings, authority, days)
        folders[member.folder] = folder | _admitting(member, folder, admitted)
    folders |= _companions(layout.members, layout.edges, authority, credentials["admin-token"])
    if not directory.is_dir():
        directory.mkdir(0o700, parents=True)
        _write(directory / ".gitignore", b"*\n")
    _write_folders(directory, folders)


def add(directory: Path, layout: Layout, new: Sequence[Member], edges: Sequence[Member], days: int) -> list[Member]:
    """Writes the folders of new nodes and edges, and returns the old nodes.

    The new nodes copy the first node's settings, which the operator may have edited. If there are new edges, the old
    nodes' folders change too.
    """
    authority = _read_authority(directory)
    old = _present(directory, [member for member in layout.members if member not in new])
    model = directory / old[0].folder
    try:
        load(model / "riverbus.toml", environ={})
    except ConfigError as error:
        raise ValueError("; ".join(error.problems)) from None
    settings = tomllib.loads(read_text(model / "riverbus.toml"))
    node = settings.setdefault("node", {})
    node.pop("id", None)
    node.pop("cluster", None)
    node["join"] = ",".join(str(member.address("peer")) for member in old)
    node["data"] = "data"
    shared = {name: (model / name).read_bytes() for name in ("ca.pem", "secret")} | _read_texts(model, _EDGE_SECRETS)
    folders = {edge.folder: _edge_files(edge, layout, [*old, *new], settings, authority, days) for edge in edges}
    admitted = _secrets_of(edges, folders)
    for member in new:
        folder = shared | _node_files(member, layout, settings, authority, days)
        folders[member.folder] = folder | _admitting(member, folder, admitted)
    changed: dict[Path, bytes] = {}
    for member in old if edges else ():
        root = directory / member.folder
        folder = {"riverbus.toml": read_text(root / "riverbus.toml").encode()} | _read_texts(root, _EDGE_SECRETS)
        changed |= {root / name: content for name, content in _admitting(member, folder, admitted).items()}
    _write_folders(directory, folders)
    for path, content in changed.items():
        _replace(path, content)
    _record(directory, layout, authority)
    return old


def renew(directory: Path, layout: Layout, days: int) -> list[Member]:
    """Issues new certificates to the nodes and edges that have a folder, and returns these members.

    Keys stay the same, so a running node never sees half of a new pair. Old certificates are kept.
    """
    authority = _read_authority(directory)
    members = _present(directory, layout.members)
    members += _with_folder(directory, layout.edges)
    certificates = {}
    for member in members:
        path = directory / member.folder / f"{member.kind}.pem"
        certificates[path] = _certificate(member, layout, read_key(path.with_suffix(".key")), authority, days)
    for path, certificate in certificates.items():
        if path.exists():
            backups = (path.with_suffix(f".pem.{number}") for number in itertools.count(1))
            shutil.copy2(path, next(backup for backup in backups if not os.path.lexists(backup)))
        _replace(path, certificate)
    _record(directory, layout, authority)
    return members


def _record(directory: Path, layout: Layout, authority: CertificateAuthority) -> None:
    """Updates the files that list the members."""
    _replace(directory / "authority/layout.json", _json(layout))
    token = _read_texts(directory / "client", "admin-token").get("admin-token", b"").decode().strip()
    nodes, edges = _present(directory, layout.members), _with_folder(directory, layout.edges)
    for folder, files in _companions(nodes, edges, authority, token).items():
        (directory / folder).mkdir(0o700, exist_ok=True)
        for name, content in files.items():
            _replace(directory / folder / name, content)


def _companions(
    nodes: Sequence[Member], edges: Sequence[Member], authority: CertificateAuthority, token: str
) -> dict[str, Folder]:
    """Returns the folders for HAProxy and Prometheus. If there are edges, the proxy sends all clients to them."""
    return {
        "haproxy": {"haproxy.cfg": (_GENERATED + haproxy_config(edges or nodes)).encode(), "ca.pem": authority.pem}
        | haproxy_scripts(),
        "prometheus": {
            "prometheus.yml": (_GENERATED + prometheus_config([*nodes, *edges])).encode(),
            "riverbus-ca.pem": authority.pem,
        }
        | ({"riverbus-token": f"{token}\n".encode()} if token else {}),
    }


def _read_texts(path: Path, *names: str) -> Folder:
    """Reads those of the named files that exist, and returns their texts in UTF-8, by name."""
    return {name: read_text(path / name).encode() for name in names if (path / name).exists()}


def _read_authority(directory: Path) -> CertificateAuthority:
    return CertificateAuthority.read(directory / "authority/ca.pem", directory / "authority/ca.key")


def _with_folder(directory: Path, members: Sequence[Member]) -> list[Member]:
    return [member for member in members if (directory / member.folder).is_dir()]


def _present(directory: Path, members: Sequence[Member]) -> list[Member]:
    """Returns the members that still have a folder: operators delete those of removed nodes.

    Raises ValueError if there is none.
    """
    if found := _with_folder(directory, members):
        return found
    raise ValueError(f"{directory} has no folder such as node-1: copy them back from their machines")


def _shared_settings(layout: Layout, credentials: Mapping[str, str], proxies: Sequence[str]) -> Settings:
    tls = {"cert": "node.pem", "key": "node.key"}
    cluster = ",".join(f"{member.id}={member.address('peer')}" for member in layout.members)
    digest = hashlib.sha256(credentials["password"].encode()).hexdigest()  # a random password needs no slow hash
    app: Settings = {"id": "1", "key": credentials["app-key"], "secret": credentials["app-secret"]}
    app["prefix"] = generated_prefix(app["id"])
    http: Settings = {"drain_delay": _DRAIN_DELAY}
    if proxies:
        http["proxies"] = list(proxies)
        if name := next((name for name in layout.names if "*" not in name), None):
            http["public_url"] = f"https://[{name}]" if ":" in name else f"https://{name}"
    return {
        "node": {
            "cluster": cluster,
            "relative_to": "config",
            "data": "data",
            "secret_file": "secret",
            "workers": "auto",
        },
        "resp": {"redirect": "never"} if proxies else {},  # a redirected client would bypass the proxy
        "tls": tls,
        "http": http | {"tls": tls},
        "admin": {"token": credentials["admin-token"], "operator_token": credentials["operator-token"], "tls": tls},
        "peer": {"tls": tls | {"ca": "ca.pem"}},
        "user": [{"name": "default", "password": f"sha256:{digest}", "rules": "~* &* +@all"}],
        "app": [app | {"origins": [], "client_events": False, "open_history": []}],
    }


def _with_inherited(settings: Settings, inherited: Inherited) -> Settings:
    """Adds an old node's settings. Its app replaces the generated app."""
    kept: Settings = settings | {"app": [inherited.app]}
    return kept | {name: kept.get(name, {}) | section for name, section in inherited.sections.items()}


def _node_files(member: Member, layout: Layout, shared: Settings, authority: CertificateAuthority, days: int) -> Folder:
    settings = shared | {"node": {"id": member.id} | shared["node"]}
    for section, port in member.ports.items():
        if section in shared or section != "gateway":  # else `_admitting` adds it
            settings[section] = shared.get(section, {}) | {"listen": str(Address(member.listen, port))}
    for section in ("resp", "peer"):
        settings[section]["advertise"] = str(member.address(section))
    key = new_key()
    return {
        "riverbus.toml": (_HEADER + tomli_w.dumps(settings)).encode(),
        "node.key": key_pem(key),
        "node.pem": _certificate(member, layout, key, authority, days),
    }


def _edge_files(
    edge: Member,
    layout: Layout,
    homes: Sequence[Member],
    of_nodes: Settings,
    authority: CertificateAuthority,
    days: int,
) -> Folder:
    """Returns the files of an edge's folder: its configuration, secret, key and certificates.

    Each edge has a secret of its own, which can be revoked. Of the nodes' secrets it gets the reading token.
    """
    tls, key = {"cert": "edge.pem", "key": "edge.key"}, new_key()
    listen = {section: {"listen": str(Address(edge.listen, port))} for section, port in edge.ports.items()}
    token = of_nodes.get("admin", {}).get("token") or secrets.token_hex(16)
    addresses = ",".join(str(home.address("gateway")) for home in homes)
    behind_proxy = {name: it for name, it in of_nodes.get("http", {}).items() if name in ("proxies", "drain_delay")}
    settings = {
        "node": {"relative_to": "config"},
        "gateway": {"homes": addresses, "secret_file": "secret", "tls": {"ca": "ca.pem"}},
        "resp": listen["resp"],
        "tls": tls,
        "http": listen["http"] | behind_proxy | {"tls": tls},
        "admin": listen["admin"] | {"token": token, "tls": tls},
    }
    return {
        "riverbus.toml": (_HEADER + tomli_w.dumps(settings)).encode(),
        "secret": f"{secrets.token_hex(32)}\n".encode(),
        "ca.pem": authority.pem,
        "edge.key": key_pem(key),
        "edge.pem": _certificate(edge, layout, key, authority, days),
    }


def _secrets_of(edges: Sequence[Member], folders: Mapping[str, Folder]) -> str:
    return "".join(f"# {edge.folder}, {edge.host}\n{folders[edge.folder]['secret'].decode()}" for edge in edges)


def _admitting(member: Member, folder: Folder, admitted: str) -> Folder:
    """The files of a node that change so that it takes more edges. Text is only appended, so comments stay."""
    if not admitted:
        return {}
    known, text = (folder.get(name, b"").decode() for name in (_EDGE_SECRETS, "riverbus.toml"))
    files = {_EDGE_SECRETS: f"{known.rstrip()}\n{admitted}".lstrip().encode()}
    if "gateway" not in tomllib.loads(text):
        listen, tls = str(Address(member.listen, member.ports["gateway"])), {"cert": "node.pem", "key": "node.key"}
        section = tomli_w.dumps({"gateway": {"listen": listen, "secret_file": _EDGE_SECRETS, "tls": tls}})
        files["riverbus.toml"] = f"{text.rstrip()}\n\n{section}".encode()
    return files


def _certificate(member: Member, layout: Layout, key: Key, authority: CertificateAuthority, days: int) -> bytes:
    hosts, usages = [member.host, *layout.names, *_LOOPBACK], PEER_USAGES if member.kind == "node" else EDGE_USAGES
    return authority.issue(f"Riverbus {member.kind} {member.id}", key, hosts, days, usages)


def _json(layout: Layout) -> bytes:
    return msgspec.json.format(msgspec.json.encode(layout)) + b"\n"


def _write_folders(directory: Path, folders: Mapping[str, Folder]) -> None:
    """Writes all the folders with their files, or none. Fails if one of them exists."""
    with ExitStack() as undo:
        for folder, files in folders.items():
            (directory / folder).mkdir(0o700)
            undo.callback(shutil.rmtree, directory / folder)
            for name, content in files.items():
                _write(directory / folder / name, content)
        undo.pop_all()


def _write(path: Path, content: bytes) -> None:
    with new_file(path) as file:
        file.write(content)


def _replace(path: Path, content: bytes) -> None:
    """Replaces a file's content atomically. Whoever could read the old file can read the new one."""
    draft = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        _write(draft, content)
        if path.exists():
            os.chown(draft, path.stat().st_uid, path.stat().st_gid)
            shutil.copymode(path, draft)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
