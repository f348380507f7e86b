"""Writes a cluster's directory: a folder for each node, one for clients, and one for the authority.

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

from riverbus.runtime.config.config import ConfigError, load
from riverbus.runtime.config.units import Address
from riverbus.runtime.disk.files import new_file
from riverbus.runtime.provision.authority import CertificateAuthority, Key, key_pem, new_key, read_key
from riverbus.runtime.provision.layout import Layout, Member
from riverbus.text_files import read_text

Folder = dict[str, bytes]
Settings = dict[str, Any]

_LOOPBACK = ("localhost", "127.0.0.1", "::1")  # in every certificate, for local commands and SSH tunnels
_CREDENTIALS = ("password", "admin-token", "operator-token", "app-key", "app-secret")
_HEADER = "# Keep this file private. `riverbus config default` explains all settings.\n\n"


def read_layout(directory: Path) -> Layout:
    path = directory / "authority/layout.json"
    try:
        return msgspec.json.decode(read_text(path), type=Layout)
    except FileNotFoundError:
        raise ValueError(f"{path} is missing: --dir must name a directory that `riverbus init` wrote") from None
    except msgspec.DecodeError as error:
        raise ValueError(f"{path} is damaged: {error}") from None


def create(directory: Path, layout: Layout, days: int) -> None:
    if os.path.lexists(directory / "authority"):
        raise ValueError(f"{directory} already has a cluster: use --add, --renew, or another --dir")
    authority = CertificateAuthority.create(f"Riverbus CA {secrets.token_hex(4)}")  # a client may trust several
    credentials = {name: secrets.token_hex(16) for name in _CREDENTIALS}
    settings = _shared_settings(layout, credentials)
    shared = {"ca.pem": authority.pem, "secret": f"{secrets.token_hex(32)}\n".encode()}
    folders = {
        "authority": {"ca.pem": authority.pem, "ca.key": key_pem(authority.key), "layout.json": _json(layout)},
        "client": {"ca.pem": authority.pem} | {name: f"{text}\n".encode() for name, text in credentials.items()},
    }
    for member in layout.members:
        folders[member.folder] = shared | _node_files(member, layout, settings, authority, days)
    if not directory.is_dir():
        directory.mkdir(0o700, parents=True)
        _write(directory / ".gitignore", b"*\n")
    _write_folders(directory, folders)


def add(directory: Path, layout: Layout, new: Sequence[Member], days: int) -> None:
    """The new nodes copy the first node's settings, which the operator may have edited."""
    authority = _read_authority(directory)
    old = [member for member in layout.members if member not in new]
    model = directory / _present(directory, old)[0].folder
    try:
        load(model / "riverbus.toml", environ={})
    except ConfigError as error:
        raise ValueError("; ".join(error.problems)) from None
    settings = tomllib.loads(read_text(model / "riverbus.toml"))
    node = settings.setdefault("node", {})
    node.pop("id", None)
    node.pop("cluster", None)
    node["join"] = ",".join(str(member.address("peer")) for member in _present(directory, old))
    node["data"] = "data"
    shared = {name: (model / name).read_bytes() for name in ("ca.pem", "secret")}
    folders = {member.folder: shared | _node_files(member, layout, settings, authority, days) for member in new}
    _write_folders(directory, folders)
    _replace(directory / "authority/layout.json", _json(layout))


def renew(directory: Path, layout: Layout, days: int) -> list[Member]:
    """Keys stay the same, so a running node never sees half of a new pair. Old certificates are kept."""
    authority = _read_authority(directory)
    members = _present(directory, layout.members)
    certificates = {}
    for member in members:
        key = read_key(directory / member.folder / "node.key")
        certificates[directory / member.folder / "node.pem"] = _certificate(member, layout, key, authority, days)
    for path, certificate in certificates.items():
        if path.exists():
            backups = (path.with_suffix(f".pem.{number}") for number in itertools.count(1))
            shutil.copy2(path, next(backup for backup in backups if not os.path.lexists(backup)))
        _replace(path, certificate)
    _replace(directory / "authority/layout.json", _json(layout))
    return members


def _read_authority(directory: Path) -> CertificateAuthority:
    return CertificateAuthority.read(directory / "authority/ca.pem", directory / "authority/ca.key")


def _present(directory: Path, members: Sequence[Member]) -> list[Member]:
    """Operators delete the folders of removed nodes."""
    if found := [member for member in members if (directory / member.folder).is_dir()]:
        return found
    raise ValueError(f"{directory} has no folder such as node-1: copy them back from their machines")


def _shared_settings(layout: Layout, credentials: Mapping[str, str]) -> Settings:
    tls = {"cert": "node.pem", "key": "node.key"}
    cluster = ",".join(f"{member.id}={member.address('peer')}" for member in layout.members)
    digest = hashlib.sha256(credentials["password"].encode()).hexdigest()  # a random password needs no slow hash
    return {
        "node": {"cluster": cluster, "relative_to": "config", "data": "data", "secret_file": "secret"},
        "resp": {},
        "tls": tls,
        "http": {"tls": tls},
        "admin": {"token": credentials["admin-token"], "operator_token": credentials["operator-token"], "tls": tls},
        "peer": {"tls": tls | {"ca": "ca.pem"}},
        "history": {"streams": "apart"},
        "user": [{"name": "default", "password": f"sha256:{digest}", "rules": "~* &* +@all"}],
        "app": [{"id": "1", "key": credentials["app-key"], "secret": credentials["app-secret"], "origins": []}],
    }


def _node_files(member: Member, layout: Layout, shared: Settings, authority: CertificateAuthority, days: int) -> Folder:
    settings = shared | {"node": {"id": member.id} | shared["node"]}
    for section, port in member.ports.items():
        settings[section] = shared.get(section, {}) | {"listen": str(Address(member.listen, port))}
    for section in ("resp", "peer"):
        settings[section]["advertise"] = str(member.address(section))
    key = new_key()
    return {
        "riverbus.toml": (_HEADER + tomli_w.dumps(settings)).encode(),
        "node.key": key_pem(key),
        "node.pem": _certificate(member, layout, key, authority, days),
    }


def _certificate(member: Member, layout: Layout, key: Key, authority: CertificateAuthority, days: int) -> bytes:
    return authority.issue(f"Riverbus node {member.id}", key, [member.host, *layout.names, *_LOOPBACK], days)


def _json(layout: Layout) -> bytes:
    return msgspec.json.format(msgspec.json.encode(layout)) + b"\n"


def _write_folders(directory: Path, folders: Mapping[str, Folder]) -> None:
    """All or none. Fails if one exists."""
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
    """Atomically. Whoever could read the old file can read the new one."""
    draft = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        _write(draft, content)
        if path.exists():
            os.chown(draft, path.stat().st_uid, path.stat().st_gid)
            shutil.copymode(path, draft)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
