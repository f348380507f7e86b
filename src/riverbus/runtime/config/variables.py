"""Decides which environment variables are meant as a node's settings.

Clients, Kubernetes and users' own scripts use the prefix too. Their variables must not stop a node, but a misspelt
setting must. So names are reserved that begin like one of `_RESERVED`, or are a key without its section. These two
lists never grow: a new setting takes only its exact name, or an upgrade could stop a node that ran before.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches

from pydantic import BaseModel

ENVIRONMENT_PREFIX = "RIVERBUS_"
_OF_COMMANDS = frozenset({"CONFIG", "URL", "USER", "PASSWORD"})
# Kubernetes sets these for each Service whose name is or begins with "riverbus".
_SERVICE_LINK = re.compile(
    r"(\w+_)?(SERVICE_HOST|SERVICE_PORT\w*|PORT_\d+_(TCP|UDP|SCTP)\w*|PORT=(tcp|udp|sctp)://.*)(=.*)?"
)
_RESERVED = "admin app channel durable history http journal limits log node peer resp tls user"
_RESERVED_KEYS = """
admit advertise age bytes bytes_per_second ca cert client_certificates client_memory cluster commands_per_second
connections_per_address count data disk_reserve drain failed_logins format gap_marker id join keep key leave level
listen operator_token proxies relative_to retained save secret_file sessions shards shared size snapshot_age
snapshot_log tls token user_bytes_per_second user_commands_per_second
"""
_LIKENESS = 0.8  # of a misspelt section and its name


def settings_in(environ: Mapping[str, str], model: type[BaseModel]) -> list[str]:
    """The variables that are settings of `model`, or look like attempts at one."""
    return [variable for variable in _candidates(environ) if _is_like_setting(variable, model)]


def ignored_in(environ: Mapping[str, str], model: type[BaseModel]) -> list[str]:
    """The variables with the prefix that have no known purpose."""
    return [variable for variable in _candidates(environ) if not _is_like_setting(variable, model)]


def _candidates(environ: Mapping[str, str]) -> list[str]:
    return [
        variable
        for variable, value in sorted(environ.items())
        if (name := variable.removeprefix(ENVIRONMENT_PREFIX)) != variable
        and name not in _OF_COMMANDS
        and not _SERVICE_LINK.fullmatch(f"{name}={value}")
        and not (name == "ADMIN_LISTEN" and "," in value)  # several nodes, for `riverbus status`
    ]


def _is_like_setting(variable: str, model: type[BaseModel]) -> bool:
    name = variable.removeprefix(ENVIRONMENT_PREFIX).lower()
    is_key = name in _RESERVED_KEYS.split()
    sections = get_close_matches(name.partition("_")[0], _RESERVED.split(), cutoff=_LIKENESS)
    return is_key or bool(sections) or name in _names_in(model)


def _names_in(model: type[BaseModel], prefix: str = "") -> Iterator[str]:
    for name, field in model.model_fields.items():
        if isinstance(field.annotation, type) and issubclass(field.annotation, BaseModel):
            yield from _names_in(field.annotation, f"{prefix}{name}_")
        else:
            yield prefix + name
