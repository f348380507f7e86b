"""A node's configuration. Flags come first, then the environment (`RIVERBUS_SECTION_KEY`), then a TOML file.

Below these are the defaults of container.py.
sections.py has the keys. A configuration with which strangers could use the node over a network is an error.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from difflib import get_close_matches
from functools import cache
from pathlib import Path
from typing import Any, get_args

from pydantic import BaseModel, ValidationError

from riverbus.runtime.config import apps, container, interpreter, lint, upgrade
from riverbus.runtime.config.apps import AppSection, with_variables
from riverbus.runtime.config.backup_section import Backup, Secret
from riverbus.runtime.config.complaints import complaint
from riverbus.runtime.config.sections import LAYERS
from riverbus.runtime.config.sections import Config as Config
from riverbus.runtime.config.units import Address, reached_text
from riverbus.runtime.config.users import Section, User, read_acl_file
from riverbus.runtime.config.variables import BACKUP_PREFIX, DEV_NODE, SECRET_FILES, is_container, resolved
from riverbus.text_files import read_text

FLAGS = {  # the keys that flags of `riverbus serve` and `riverbus edge` set
    "node.data": "--data",
    "node.id": "--node-id",
    "node.cluster": "--cluster",
    "node.join": "--join",
    "node.secret_file": "--secret-file",
    "node.shards": "--shards",
    "node.workers": "--workers",
    "resp.listen": "--resp",
    "http.listen": "--http",
    "admin.listen": "--admin",
    "peer.listen": "--peer",
    "gateway.homes": "--homes",
    "tls.cert": "--tls-cert",
    "tls.key": "--tls-key",
    "tls.ca": "--tls-ca",
}
ENVIRONMENT_PREFIX = "RIVERBUS_"
# These are not settings. Commands, clients and the examples read them, perhaps in the environment of a node.
_OF_CLIENTS = frozenset(
    {"CONFIG", "URL", "USER", "PASSWORD", "OUTBOX_DATABASE_URL", "HTTP_URL", "STREAMS", "STREAMS_URL", "PUBLIC_STREAMS"}
)
# Matches NAME=VALUE without the prefix, for a Kubernetes Service or a Docker link whose name begins with "riverbus".
_INJECTED = re.compile(
    r"""([^=]+_)?
    ( SERVICE_HOST= | SERVICE_PORT[_=] | PORT_\d+_(TCP|UDP|SCTP)[_=] | PORT=(tcp|udp|sctp)://
    | ENV_ | NAME=/[^/]+/(?i:riverbus)  # only Docker
    )""",
    re.VERBOSE,
)
_SETTING = re.compile(r"(?<![^\s(])([a-z]+(?:\.[a-z_]+)+)(?: \(--[a-z-]+\))?")  # in a text, perhaps with its flag
_SECRETS_WITH_FILES = (("node", "secret"), ("gateway", "secret"), *(("backup", key) for key in get_args(Secret)))


class ConfigError(Exception):
    """The problems of a configuration, one line each, for the operator."""

    def __init__(self, problems: list[str]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


# --- the configuration as a whole -------------------------------------------------------------------------------------


def contradictions(config: Config) -> list[str]:
    """Values that contradict each other."""
    node = config.node
    problems = []
    if node.cluster and node.id not in node.cluster and not node.join:
        problems.append(
            f"node.cluster: must include this node ({node.id}) unless node.join is set, "
            f"got nodes {sorted(node.cluster)}"
        )
    if node.may_found and node.cluster:
        problems.append("node.may_found: must be false with node.cluster, whose nodes create the cluster together")
    if node.join and not node.has_secret:
        problems.append("node.join: needs node.secret_file (--secret-file) or node.secret, the secret of that cluster")
    if node.join and config.peer.advertise is None and config.peer_listen.is_everywhere and not node.cluster:
        problems.append(
            "peer.advertise: must be set to the address at which other nodes reach this node, "
            f"because they can't connect to {config.peer_listen}"
        )
    addresses: dict[Address, int] = {}
    for member, address in node.cluster.items():
        if address.port and (first := addresses.setdefault(address, member)) != member:
            problems.append(
                f"node.cluster: nodes {first} and {member} must have different addresses, got {address} for both"
            )
    problems += _incomplete_tls(config)
    if config.gateway.listen is not None and not config.gateway.has_secret:
        problems.append(
            "gateway.listen: needs gateway.secret_file or gateway.secret, which must differ from the cluster's secret"
        )
    if config.peer.tls.is_on and config.peer.tls.ca is None:
        problems.append("peer.tls: needs ca, so that nodes can check each other's certificates")
    names = [user.name for user in config.user]
    problems += [
        f"user: names must be unique, got {name!r} twice" for name in sorted({n for n in names if names.count(n) > 1})
    ]
    ids = [app.id for app in config.apps]
    known = f"there is {', '.join(map(repr, ids))}" if ids else "add an [[app]] with this id"
    problems += [
        f"channel.{number}.app: there is no app {channel.app!r}; {known}"
        for number, channel in enumerate(config.channel)
        if channel.app and channel.app not in ids
    ]
    return [*problems, *apps.contradictions(config.app)]


def _incomplete_tls(config: Config) -> list[str]:
    problems = []
    for name, tls in config.tls_sections.items():
        if (tls.cert is None) != (tls.key is None):
            problems.append(f"{name}: cert and key must be set together, got only one")
        if tls.ca is not None and tls.cert is None:
            problems.append(f"{name}: ca needs cert and key")
    return problems


def exposures(config: Config) -> list[str]:
    """Problems with authentication: a node must not listen on a network without it."""
    problems = client_exposures(config, config.resp.listen, config.tls.asks_for_certificates, config.http.listen)
    problems += _admin_exposures(config)
    if not config.peer_listen.is_loopback and not config.node.has_secret:
        problems.append(
            f"peer.listen: {config.peer_listen} can be reached from a network: set node.secret_file (--secret-file) "
            "or node.secret"
        )
    gateway = config.gateway
    if gateway.listen is not None and not (gateway.listen.is_loopback or gateway.tls.is_on or gateway.plaintext):
        problems.append(
            f"gateway.listen: {gateway.listen} can be reached from a network: set gateway.tls.cert and key, or "
            "gateway.plaintext if you trust that network"
        )
    return problems


def client_exposures(config: Config, resp: Address, asks_for_certificates: bool, http: Address) -> list[str]:
    """The dangers of serving this configuration's users and apps on these ports, a node's own or an edge's."""
    problems = []
    if not resp.is_loopback and not asks_for_certificates:
        fix = 'or ask clients for certificates (tls.ca, client_certificates = "required")'
        reached = reached_text("resp", resp)
        if not config.user:
            problems.append(f"{reached}: add a [[user]] with a password, or set resp.password, {fix}")
        problems += [
            f"{reached}, and user {user.name!r} needs no password: set a password for this user, {fix}"
            for user in config.user
            if user.is_nopass and user.enabled
        ]
    return problems if http.is_loopback else [*problems, *apps.exposures(config.app, http)]


def _admin_exposures(config: Config) -> list[str]:
    if config.admin.listen.is_loopback or config.admin.token is not None:
        return []
    return [f"admin.listen: {config.admin.listen} can be reached from a network: set admin.token"]


def node_problems(config: Config) -> list[str]:
    return [*contradictions(config), *exposures(config), *_missing_modules(config)]


def _missing_modules(config: Config) -> list[str]:
    # An embedded bus leaves the allocator of its host process alone, so it needs no ctypes.
    of_process = [] if config.is_for_development else interpreter.missing("_ctypes", "a node")
    of_backups = [] if config.backup.to is None else interpreter.missing("_zstd", "backup.to: compressing backups")
    return [*of_process, *of_backups]


def edge_problems(config: Config) -> list[str]:
    """An edge's users and apps are its home's, so the home checks `client_exposures` when the edge logs in."""
    gateway, problems = config.gateway, _incomplete_tls(config)
    if not gateway.homes:
        problems.append("gateway.homes: name the gateway.listen of some nodes (--homes HOST:PORT,...)")
    problems += [
        f"gateway.homes: must have a node's own host and port, got {home}"
        for home in gateway.homes
        if home.is_everywhere or not home.port
    ]
    if not gateway.has_secret:
        problems.append(
            "gateway.secret_file: name a file with a secret that the nodes accept (--secret-file), or set "
            "gateway.secret"
        )
    if gateway.listen is not None:
        problems.append("gateway.listen: must not be set on an edge, because only nodes accept edges")
    elif (gateway.tls.cert is None) != (gateway.tls.key is None):
        problems.append("gateway.tls: cert and key must be set together, got only one")
    return [*problems, *_admin_exposures(config), *interpreter.missing("_ctypes", "an edge")]


# --- reading it -------------------------------------------------------------------------------------------------------


class FileReader:
    """Reads a process's configuration file at startup and on each reload, and rejects a file that has become empty.

    An editor or a deployment tool may have truncated the file without having written the new content yet.
    """

    def __init__(self) -> None:
        self._had_settings = False

    def read(self, path: Path) -> dict[str, Any]:
        """Returns the file's tree of sections. Raises ConfigError."""
        tree = _from_file(path)
        if _has_settings(tree):
            self._had_settings = True
        elif self._had_settings:
            advice = "reload again once the file is complete, or restart if you want to remove all settings"
            raise ConfigError([f"{path}: has no settings, although it had some before: {advice}"])
        return tree


def _has_settings(tree: Mapping[str, Any]) -> bool:
    return any(not isinstance(value, dict) or _has_settings(value) for value in tree.values())


@contextmanager
def _rejecting_deep_nesting() -> Iterator[None]:
    try:
        yield
    except RecursionError:
        raise ConfigError(["the configuration has arrays or tables that are nested too deeply"]) from None


@_rejecting_deep_nesting()
def load(
    path: Path | None = None,
    flags: Mapping[str, Any] | None = None,
    environ: Mapping[str, str] | None = None,
    check: Callable[[Config], list[str]] = node_problems,
    prepares_volume: bool = False,
    for_development: bool = False,
    reader: FileReader | None = None,
) -> Config:
    """Reads a configuration. Raises ConfigError with all problems.

    `flags` is a tree of sections that has only the given flags. `prepares_volume`: a node is to run with the result, so
    a container's volume gets what was generated for it. Otherwise nothing is written. `for_development`: see
    `Config.for_development`. A process that reloads its configuration passes the same `reader` each time.
    """
    variables = os.environ if environ is None else environ
    with _as_problem():
        environ = resolved(variables)
    layers, app_variables = _layers(path, flags, environ, reader or FileReader())
    stated = _validated(layers, path, app_variables, unknown_variables(environ))
    with _as_problem():
        if check is edge_problems:
            defaults = container.edge_defaults(stated, environ)
        else:
            defaults = container.node_defaults(stated, environ, has_file=path is not None)
    config = _validated(layers | {"defaults": defaults.settings}, path, app_variables) if defaults.settings else stated
    config = _with_default_user(_with_acl_file(config))
    if for_development or DEV_NODE in variables:
        config = config.for_development()
    if problems := check(config):
        raise ConfigError(problems)
    if prepares_volume and config.node.container:
        with _as_problem():
            container.prepare_volume(config.node.data, defaults.files)
    return config if check is edge_problems else _with_doubts(config, layers, variables)


@_rejecting_deep_nesting()
def upgrade_notes(path: Path | None, environ: Mapping[str, str] = os.environ) -> list[str]:
    """Returns the notes of upgrade.py for a node's settings, even if they are invalid. Raises ConfigError."""
    with _as_problem():
        environ = resolved(environ)
    layers, _ = _layers(path, None, environ, FileReader())
    return list(upgrade.notes(layers["file"], layers["environment"]))


def _layers(
    path: Path | None, flags: Mapping[str, Any] | None, environ: Mapping[str, str], reader: FileReader
) -> tuple[dict[str, Any], dict[tuple[str | int, ...], str]]:
    """Returns the unvalidated settings by layer, and the names of the app's variables. Raises ConfigError."""
    layers: dict[str, Any] = {
        "flags": dict(flags or {}),
        "environment": from_environment(environ),
        "file": {} if path is None else reader.read(path),
        "defaults": {},
    }
    _drop_overridden_secrets(layers)
    return layers, _add_app(layers)


@_rejecting_deep_nesting()
def load_backup(
    path: Path | None = None, environ: Mapping[str, str] | None = None, to: str | None = None, keep: str | None = None
) -> Backup:
    """Reads only [backup], for a command that may run where no node could. Raises ConfigError.

    `to` and `keep` are the command's flags. They change only the section's doubts.
    """
    variables = os.environ if environ is None else environ
    own = {name: value for name, value in variables.items() if name.startswith(BACKUP_PREFIX)}
    layers: dict[str, Any] = {
        "flags": {},
        "environment": from_environment(resolved(own)),
        "file": {} if path is None else _from_file(path),
        "defaults": {},
    }
    layers["file"] = {name: table for name, table in layers["file"].items() if name in ("node", "backup")}
    _drop_overridden_secrets(layers)
    section = _validated(layers, path, {}, unknown_variables(variables)).backup
    written = _written_backup(layers, variables)
    return section.with_doubts(lint.backup_doubts(section, written, is_container(variables), to, keep))


def _with_doubts(config: Config, layers: Mapping[str, Any], environ: Mapping[str, str]) -> Config:
    of_eviction = lint.eviction_doubts(config.eviction, environ)
    of_backup = lint.backup_doubts(config.backup, _written_backup(layers, environ), config.node.container)
    sections = {"eviction": config.eviction.with_doubts(of_eviction), "backup": config.backup.with_doubts(of_backup)}
    return config.model_copy(update=sections)


def _written_backup(layers: Mapping[str, Any], environ: Mapping[str, str]) -> lint.Written:
    tables = [layers[layer].get("backup") for layer in reversed(LAYERS)]
    values = {key: value for table in tables if isinstance(table, dict) for key, value in table.items()}
    return lint.Written(values, environ)


@contextmanager
def _as_problem() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise ConfigError([str(error)]) from None


def _validated(
    layers: dict[str, Any], path: Path | None, app_variables: Mapping[Any, str], found: Sequence[str] = ()
) -> Config:
    """Raises ConfigError with the problems of the layers, followed by those that were `found` earlier."""
    try:
        config = Config(**layers)
        if path is not None and config.node.relative_to == "config":
            _anchor_paths(layers["file"], Config, path.absolute().parent)
            config = Config(**layers)
    except ValidationError as error:
        problems = [_problem(item, layers, path, app_variables) for item in error.errors(include_url=False)]
        raise ConfigError([*problems, *found]) from None
    if found:
        raise ConfigError([*found])
    return config


def _drop_overridden_secrets(layers: dict[str, Any]) -> None:
    """Lets a secret and its file override each other like one key. Raises ConfigError if a layer has both."""
    for section, secret in _SECRETS_WITH_FILES:
        keys = {secret, f"{secret}_file"}
        tables = [layers[layer].get(section) for layer in LAYERS]
        stating = [table for table in tables if isinstance(table, dict) and keys & table.keys()]
        if stating and keys <= stating[0].keys():
            raise ConfigError([f"{section}.{secret}: {section}.{secret}_file is set too: keep one of them"])
        for table in stating[1:]:
            for key in keys:
                table.pop(key, None)


def _with_default_user(config: Config) -> Config:
    if config.resp.password is None:
        return config
    default = User(password=config.resp.password)
    if any(user.name == default.name for user in config.user):
        raise ConfigError(["resp.password: the user 'default' is configured too: keep one of them"])
    return config.model_copy(update={"user": (*config.user, default)})


def _with_acl_file(config: Config) -> Config:
    if (path := config.acl.file) is None:
        return config
    try:
        users = (*config.user, *read_acl_file(path))
    except OSError as error:
        raise ConfigError([f"acl.file: {path}: cannot be read: {error.strerror}"]) from None
    except ValueError as error:
        raise ConfigError([f"acl.file: {path}: {error}"]) from None
    if not users:
        raise ConfigError(
            [f"acl.file: {path}: has no users, so everybody could connect: add a line `user NAME RULE...`"]
        )
    return config.model_copy(update={"user": users})


def _from_file(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(read_text(path))
    except OSError as error:
        raise ConfigError([f"{path}: cannot be read: {error.strerror}"]) from None
    except ValueError as error:  # not only TOMLDecodeError: an integer may have too many digits
        raise ConfigError([f"{path}: is not TOML: {error}"]) from None


def _anchor_paths(tree: dict[str, Any], model: type[BaseModel], directory: Path) -> None:
    """Makes the relative paths in a tree of sections start at `directory`."""
    for name, field in model.model_fields.items():
        value = tree.get(name)
        if isinstance(value, dict) and (section := _section_of(model, name)) is not None:
            _anchor_paths(value, section, directory)
        elif isinstance(value, str) and field.annotation in (Path, Path | None):
            tree[name] = directory / value
        elif isinstance(value, str) and (model, name) == (Backup, "to") and "://" not in value:
            tree[name] = str(directory / value)


def from_environment(environ: Mapping[str, str]) -> dict[str, Any]:
    """`RIVERBUS_NODE_SECRET_FILE=x` -> {"node": {"secret_file": "x"}}. Sections may contain sections."""
    tree: dict[str, Any] = {}
    for variable in settings_in(environ):
        words = variable.removeprefix(ENVIRONMENT_PREFIX).lower()
        table = tree
        model: type[BaseModel] = Config
        section, _, rest = words.partition("_")
        while rest and (inner := _section_of(model, section)) is not None:
            table = table.setdefault(section, {})
            model, words = inner, rest
            section, _, rest = words.partition("_")
        table[words] = environ[variable]
    return tree


def _add_app(layers: dict[str, Any]) -> dict[tuple[str | int, ...], str]:
    """Merges RIVERBUS_APP_* into the file's apps. Returns the variables' names by location, for errors.

    An empty variable counts as unset, since that is what Compose makes of a missing one.
    """
    environment, tables = layers["environment"], layers["file"].get("app", [])
    given = {name.removeprefix("app_"): environment.pop(name) for name in list(environment) if name.startswith("app_")}
    given = {key: value for key, value in given.items() if value}
    if not given or not isinstance(tables, list):
        return {}
    layers["file"]["app"], at = with_variables(tables, given)
    keys = [*given, *(AppSection.model_fields if at == len(tables) else ())]
    return {("app", at, key): f"{ENVIRONMENT_PREFIX}APP_{key.upper()}" for key in keys}


def _section_of(model: type[BaseModel], name: str) -> type[BaseModel] | None:
    field = model.model_fields.get(name)
    annotation = None if field is None else field.annotation
    return annotation if isinstance(annotation, type) and issubclass(annotation, Section) else None


# --- which variables are settings -------------------------------------------------------------------------------------


def settings_in(environ: Mapping[str, str]) -> list[str]:
    """Returns the names of the variables that are settings."""
    return [variable for variable in _candidates(environ) if _is_setting(variable)]


def unknown_variables(environ: Mapping[str, str]) -> list[str]:
    """Returns a problem for each variable that has the prefix but is not a setting, unless the variable is empty.

    Ignoring such a variable could lose data: with RIVERBUS_EVICTION_DATABASE=1, every database would be evicted.
    """
    problems = []
    for variable in _candidates(environ):
        if environ[variable] and not _is_setting(variable):
            near = get_close_matches(variable[len(ENVIRONMENT_PREFIX) :].upper(), _setting_names(), n=1, cutoff=0.8)
            hint = f"did you mean {ENVIRONMENT_PREFIX}{near[0]}? If" if near else "if"
            problems.append(f"{variable}: unknown setting; {hint} the variable is your own, rename or unset it")
    return problems


def _candidates(environ: Mapping[str, str]) -> list[str]:
    """Returns the variables that have the prefix, in any letter case, and are not meant for another program."""
    return [
        variable
        for variable, value in sorted(environ.items())
        if variable.upper().startswith(ENVIRONMENT_PREFIX)
        and (name := variable[len(ENVIRONMENT_PREFIX) :]) not in _OF_CLIENTS
        and variable not in SECRET_FILES
        and not _INJECTED.match(f"{name}={value}")
        and not (name == "ADMIN_LISTEN" and "," in value)  # several nodes, for `riverbus status`
    ]


def _is_setting(variable: str) -> bool:
    return variable.removeprefix(ENVIRONMENT_PREFIX).upper() in _setting_names()


@cache
def _setting_names() -> frozenset[str]:
    """Returns the names of all settings' variables, without the prefix. A removed setting has its own error."""
    of_sections = [name for name in _names_in(Config) if name not in Config.model_fields]
    of_app = [f"app_{key}" for key in AppSection.model_fields]
    removed = ["_".join(setting) for setting in upgrade.REMOVED]
    return frozenset(name.upper() for name in (*of_sections, *of_app, *removed))


def _names_in(model: type[BaseModel], prefix: str = "") -> Iterator[str]:
    for name in model.model_fields:
        if (section := _section_of(model, name)) is not None:
            yield from _names_in(section, f"{prefix}{name}_")
        else:
            yield prefix + name


# --- what is wrong ----------------------------------------------------------------------------------------------------


def with_variable_names(problem: str) -> str:
    """Adds the variable to each setting that a problem names, for those who have no file to write it in."""
    settings = set(_names_in(Config))

    def named(found: re.Match[str]) -> str:
        name = found[1].replace(".", "_")
        return f"{found[1]} ({ENVIRONMENT_PREFIX}{name.upper()})" if name in settings else found[0]

    return _SETTING.sub(named, problem)


def _problem(item: Any, layers: Mapping[str, Any], path: Path | None, variables: Mapping[Any, str]) -> str:
    location: tuple[str | int, ...] = item["loc"]
    layer = _layer_of(location, layers)
    if location[:3] in variables:
        name = variables[location[:3]]
    elif layer == "environment":
        name = ENVIRONMENT_PREFIX + "_".join(map(str, location)).upper()
    else:
        prefix = {"flags": "", "file": f"{path}: "}.get(layer, "" if path is None else f"{path}: ")
        name = prefix + ".".join(map(str, location))
        if layer == "flags" and name in FLAGS:
            name = f"{FLAGS[name]} ({name})"
    if (setting := tuple(part for part in location if isinstance(part, str))) in upgrade.REMOVED:
        text = upgrade.REMOVED[setting]
    elif item["type"] == "extra_forbidden":
        text = "unknown key"
        near = get_close_matches(str(location[-1]), _keys_at(location[:-1]), n=1)
        if near:
            text += f"; did you mean {'.'.join(map(str, (*location[:-1], near[0])))!r}?"
    elif item["type"] in ("tuple_type", "model_type") and (keys := _keys_at(location)):
        section = ".".join(part for part in location if isinstance(part, str))
        is_one = item["type"] == "model_type" and isinstance(location[-1], str)
        text = f"write [{section}], and its keys below: {', '.join(keys)}" if is_one else f"write [[{section}]]"
    else:
        text = complaint(item, Config)
    return f"{name}: {text}"


def _layer_of(location: tuple[str | int, ...], layers: Mapping[str, Any]) -> str:
    """The layer that a value came from, or ""."""
    for layer in LAYERS:
        tree: Any = layers[layer]
        for part in location[:2]:
            tree = tree.get(part) if isinstance(tree, Mapping) else None
        if tree is not None:
            return layer
    return ""


def _keys_at(location: tuple[str | int, ...]) -> list[str]:
    model: Any = Config
    for part in location:
        if isinstance(part, int):
            continue
        annotation = model.model_fields[part].annotation
        model = annotation if isinstance(annotation, type) else annotation.__args__[0]
    return list(getattr(model, "model_fields", ()))
