"""What nodes write to the log when an operator adds, changes or removes an app. No client can send these.

The log stores them, so their fields follow the rules in `__init__.py`.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

from msgspec import Meta

from riverbus.commands.bounds import Count, Name
from riverbus.commands.facts import command
from riverbus.features import ADDED_APPS, TENANTS
from riverbus.limits import APP_BYTES_MAX

AppName = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9_.\-]{1,64}\Z")]


@command("", log=250, level=ADDED_APPS, frees_space=True, is_followed=True)  # a full disk must not keep a stolen secret
class AppSet(NamedTuple):
    """Adds an app in shard 0, if `version` is 0. Otherwise it replaces the settings of a row that has this version.

    Reply: the table's new version; 0 if the row has changed meanwhile; or an error, if the app can't be added.
    """

    app_id: AppName
    app_key: AppName
    version: Count
    settings: Annotated[bytes, Meta(min_length=1, max_length=APP_BYTES_MAX)]


@command("", log=251, level=ADDED_APPS, frees_space=True, is_followed=True)
class AppRemove(NamedTuple):
    """Removes an app from the table in shard 0. Reply: the table's new version, or 0 if there is no such app."""

    app_id: AppName


@command("", log=252, level=ADDED_APPS)
class AppsBegin(NamedTuple):
    """Gives a shard the rule for the cache channels of added apps. Shard 0 gets it with the first app. Reply: OK."""


class Tenant(NamedTuple):
    """The settings of an app that determine the result of log entries (core/model/tenants.py)."""

    app_id: Annotated[str, Meta(min_length=1)]
    prefixes: tuple[Name, ...]
    storage: Count = 0  # the bytes that the app may store in the shard; 0: no limit
    history: tuple[Count | None, Count | None, Count | None] | None = None  # its default count, age and bytes


@command("", log=248, level=TENANTS, frees_space=True)
class TenantsChange(NamedTuple):
    """Changes the tenants of a shard, and takes a step of the recount (core/state/recounting.py). Reply: OK."""

    put: tuple[Tenant, ...] = ()
    dropped: tuple[str, ...] = ()
