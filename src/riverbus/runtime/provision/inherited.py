"""What a new cluster takes over from a node that variables configure: all but what belongs to that node's machine."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from riverbus.runtime.config import variables
from riverbus.runtime.config.config import ConfigError, from_environment, load, settings_in

_CREDENTIALS = {  # by their files in the clients' folder
    "password": variables.LOGIN_PASSWORD,
    "admin-token": "RIVERBUS_ADMIN_TOKEN",
    "operator-token": "RIVERBUS_ADMIN_OPERATOR_TOKEN",
    "app-key": "RIVERBUS_APP_KEY",
    "app-secret": "RIVERBUS_APP_SECRET",
}
_OF_MACHINE = re.compile(
    r"^RIVERBUS_(NODE|PEER|GATEWAY|SENTINEL)_|_TLS_|_(LISTEN|ADVERTISE|PROXIES|PROXY_PROTOCOL|FILE)$"
)


class Inherited(NamedTuple):
    credentials: dict[str, str]
    app: dict[str, str]
    sections: dict[str, dict[str, Any]]
    left_out: list[str]  # names of variables


def inherit(environ: Mapping[str, str]) -> Inherited:
    """Reads a node's variables. Raises ValueError if they are wrong, or lack a credential."""
    credentials = {file: variables.secret_of(name, environ) for file, name in _CREDENTIALS.items()}
    if missing := [_CREDENTIALS[file] for file, secret in credentials.items() if not secret]:
        raise ValueError(f"--from-env: the old node's variables must be set, and these are not: {', '.join(missing)}")
    try:
        config = load(environ=environ, check=lambda _: [])
    except ConfigError as error:
        raise ValueError("; ".join(error.problems)) from None
    if doubts := [str(doubt) for doubt in config.doubts if doubt.suspends]:  # the new files would hide their causes
        raise ValueError(f"--from-env: correct these settings first: {'; '.join(doubts)}")
    environ = variables.resolved(environ)
    stated = [name for name in settings_in(environ) if environ[name]]
    left_out = [name for name in stated if _is_left_out(name, environ[name])]
    sections = from_environment({name: environ[name] for name in stated if name not in left_out})
    app = {name.removeprefix("app_"): sections.pop(name) for name in list(sections) if name.startswith("app_")}
    return Inherited(credentials, app, sections, left_out)


def _is_left_out(name: str, value: str) -> bool:
    is_folder = name == "RIVERBUS_BACKUP_TO" and not value.startswith("s3://")
    return is_folder or name == variables.RESP_PASSWORD or bool(_OF_MACHINE.search(name))
