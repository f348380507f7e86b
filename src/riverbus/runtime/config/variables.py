"""Decides which environment variables are meant as a node's settings.

Clients, Kubernetes and users' own scripts use the prefix too. Their variables must not stop a node, but a misspelt
setting must.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from difflib import get_close_matches

from pydantic import BaseModel

ENVIRONMENT_PREFIX = "RIVERBUS_"
_OF_COMMANDS = frozenset({"CONFIG", "URL", "USER", "PASSWORD"})
# Kubernetes sets these for each Service whose name is or begins with "riverbus".
_SERVICE_LINK = re.compile(
    r"(\w+_)?(SERVICE_HOST|SERVICE_PORT\w*|PORT_\d+_(TCP|UDP|SCTP)\w*|PORT=(tcp|udp|sctp)://.*)(=.*)?"
)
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
    """It begins with something like a section, or is a key without its section."""
    name = variable.removeprefix(ENVIRONMENT_PREFIX).lower()
    sections = model.model_fields
    is_key = any(name in getattr(section.annotation, "model_fields", ()) for section in sections.values())
    return is_key or bool(get_close_matches(name.partition("_")[0], sections, cutoff=_LIKENESS))
