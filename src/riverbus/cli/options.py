"""Options that commands share: TLS, files with secrets, values with units, and the login at the port for clients.

Typer has no groups of options, but reads a command's options from its signature. So `with_options` extends that.
"""

from __future__ import annotations

import os
import ssl
import sys
from collections.abc import Callable, Coroutine
from dataclasses import astuple, dataclass, field
from functools import wraps
from inspect import Signature, signature
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeVar
from urllib.parse import quote, unquote, urlencode

import typer
import uvloop

from riverbus.certificates import client_context
from riverbus.cli import output
from riverbus.cli.dev_record import DATA_DEFAULT, running_dev
from riverbus.client.address import Address, parse_url
from riverbus.client.values import Refused, StreamFailed, StreamGone
from riverbus.messages import NotAccepted
from riverbus.messages.credentials import trim_password, trim_secret
from riverbus.runtime.config.units import parse_addresses
from riverbus.runtime.config.variables import (
    LOGIN_PASSWORD,
    LOGIN_USER,
    PASSWORD_NAME,
    RESP_PASSWORD,
    is_container,
    read_line,
    secret_of,
)
from riverbus.text_files import filled_lines, read_first_line, read_text
from riverbus.units import parse_bytes, parse_duration, parse_seconds

R = TypeVar("R")
URL_VARIABLE = "RIVERBUS_URL"
USER_VARIABLE = LOGIN_USER
PASSWORD_VARIABLE = LOGIN_PASSWORD
_LOGIN_VARIABLES = (USER_VARIABLE, PASSWORD_VARIABLE, f"{PASSWORD_VARIABLE}_FILE")
URL_DEFAULT = "redis://127.0.0.1:6380"
REDIS_PORT = 6379
DEADLINE_S = 10.0  # how long a command looks for a node that accepts it
_IN_URL = "redis://[USER]:PASSWORD@HOST:PORT"

Url = Annotated[
    str | None,
    typer.Option(
        "--url",
        show_default=f"a running `riverbus dev`, or {URL_DEFAULT}",
        envvar=URL_VARIABLE,
        help="Nodes to connect to: redis://[USER:PASSWORD@]HOST:PORT[,HOST:PORT...], or rediss:// for TLS. If the URL "
        "has no password, RIVERBUS_USER and RIVERBUS_PASSWORD are used.",
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print one line of JSON for each result.")]


def with_options(group: Callable[..., object]) -> Callable[[Callable[..., R]], Callable[..., R]]:
    """A decorator that gives a command the parameters of `group` as further options, after its own.

    The command's first parameter is no option: it gets what `group` makes of them. A group may have a group in turn.
    """
    shared = signature(group, eval_str=True).parameters

    def decorate(command: Callable[..., R]) -> Callable[..., R]:
        @wraps(command, updated=())
        def with_group(**given: Any) -> R:
            made = group(**{name: given.pop(name) for name in shared})
            return command(made, **given)

        _, *own = signature(command, eval_str=True).parameters.values()
        vars(with_group)["__signature__"] = Signature([*own, *shared.values()])
        return with_group

    return decorate


@dataclass(frozen=True)
class TlsFiles:
    """The options --tls-ca, --tls-cert and --tls-key. Any of them turns TLS on."""

    tls_ca: Annotated[
        Path | None, typer.Option(help="Connect with TLS, and trust the CA certificates in this file.")
    ] = None
    tls_cert: Annotated[
        Path | None,
        typer.Option(
            help="Client certificate, for nodes that require mutual TLS. The file may also contain the private key."
        ),
    ] = None
    tls_key: Annotated[
        Path | None, typer.Option(help="Private key for --tls-cert, if the key is in a separate file.")
    ] = None

    def check(self) -> None:
        """Ends the command if the options don't go together."""
        if self.tls_key is not None and self.tls_cert is None:
            output.fail("--tls-key must come with --tls-cert", code=output.USAGE)

    def context(self) -> ssl.SSLContext | None:
        """Returns a client's TLS context, or None if no file is given.

        Ends the command if one of the files is wrong.
        """
        self.check()
        with output.usage_errors("TLS: "):
            return client_context(*paths) if any(paths := astuple(self)) else None


def source_of(value: str, flag: str, *variables: str) -> str:
    """The name of the variable that has an option's value, or else its flag."""
    return next((name for name in variables if os.environ.get(name) == value), flag)


def secret_in(path: Path, flag: str, trim: Callable[[str], str] = trim_secret) -> str:
    """Reads a secret from the only line of a file, or for `-` from the first line of standard input.

    Password managers print notes behind that line. Ends the command if the file can't be read, or has more lines.
    """
    try:
        lines = [read_first_line(sys.stdin.buffer)] if str(path) == "-" else filled_lines(read_text(path))
    except OSError as error:
        output.fail(f"{flag} {path}: {error.strerror}", code=output.USAGE)
    if len(lines) > 1:
        output.fail(f"{flag} {path}: must have one line, got {len(lines)}", code=output.USAGE)
    return trim("".join(lines))


def secret_from_environment(*variables: str) -> tuple[str, str]:
    """Returns the name and the secret of the first variable that is set, itself or as NAME_FILE, or two empty strings.

    Raises ValueError if that file has no secret.
    """
    for name in variables:
        if secret := os.environ.get(name):
            return name, secret
        if secret := secret_of(name, os.environ):
            return f"{name}_FILE", secret
    return "", ""


def required(secret: str, source: str) -> str:
    """Returns the secret. Ends the command if it is empty."""
    return secret or output.fail(f"{source}: must hold a secret, but is empty", code=output.USAGE)


def _parser(parse: Callable[[str], float]) -> Callable[[str], float]:
    """Wraps `parse` for `typer.Option(parser=...)`, and refuses negative values.

    Typer alone would drop the text of a ValueError.
    """

    def amount(text: str) -> float:
        try:
            value = parse(text)
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
        if not value >= 0:
            raise typer.BadParameter(f"must be 0 or more, got {text}")
        return value

    return amount


def _minutes(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return parse_duration(text) / 60_000


as_bytes = _parser(parse_bytes)
as_seconds = _parser(parse_seconds)
as_minutes = _parser(_minutes)


class Target(NamedTuple):
    """A server's URL with the login in it. The sources are flags or variables, and empty if nothing was given."""

    url: str
    user_source: str
    password_source: str
    ways: str  # to give a password
    is_password_padded: bool = False
    is_dev: bool = False  # no URL was given, and these are the nodes of `riverbus dev`

    def explained(self, problem: str) -> str:
        """If the server has refused the login or a right, this adds where the login came from."""
        before, code, _ = problem.partition("NOAUTH")
        if code:
            return f"{before}NOAUTH the server needs a password: give it by {self.ways}"
        if "WRONGPASS" not in problem and "NOPERM" not in problem:
            return problem
        explained = f"{problem.removesuffix('.')}. {self._origin()}"
        if self.is_password_padded and "WRONGPASS" in problem:
            explained += " The password begins or ends with a blank or an invisible character, which is part of it."
        return explained

    def _origin(self) -> str:
        user, password = self.user_source, self.password_source
        if not user and not password:
            return "No login was given, so the user is `default`."
        if not user:
            origin = f"The password came from {password}, and the user is `default`."
        elif not password:
            origin = f"The user came from {user}, and no password was given."
        elif user == password:
            origin = f"The user and the password came from {user}."
        else:
            origin = f"The user came from {user}, and the password from {password}."
        if variables := [name for name in _LOGIN_VARIABLES if name in (user, password)]:
            origin += f" If that is another program's login, unset {' and '.join(variables)} for this command."
        return origin


@dataclass(frozen=True, repr=False)
class Login:
    """The options that complete a URL."""

    tls_files: TlsFiles = field(default_factory=TlsFiles)
    user: Annotated[str | None, typer.Option(help="Authenticate as this user.")] = None
    password: Annotated[
        str | None,
        typer.Option(help="Password to authenticate with. Other users of this machine can see it in the process list."),
    ] = None
    password_file: Annotated[
        Path | None, typer.Option(help="Read the password from this file instead of --password.")
    ] = None

    def at(self, url: str, flag: str = "--url", *, is_ours: bool = True, is_local: bool = False) -> Target:
        """Completes a URL with the user, the password and the TLS files.

        Flags come first, then the URL, then the environment, whose password is not for others' servers.

        `flag` is the option or argument that has the URL. `is_local`: the node has this environment too, so its own
        password comes last, though before RIVERBUS_PASSWORD_FILE. Ends the command if an option is wrong.
        """
        self.tls_files.check()
        scheme, _, rest = url.partition("://")
        if scheme not in ("redis", "rediss"):
            return Target(url, "", "", "")  # for parse_url to refuse
        rest, _, query = rest.partition("?")
        credentials, _, hosts = rest.rpartition("@")
        user, colon, password = credentials.partition(":")
        url_source = source_of(url, flag, URL_VARIABLE) if is_ours else flag
        users = {"--user": _quoted(self.user), url_source: user}
        passwords = self._flagged_password() | {url_source: password}
        if is_ours and not colon:
            users[USER_VARIABLE] = _quoted(os.environ.get(USER_VARIABLE))
            passwords[PASSWORD_VARIABLE] = _quoted(os.environ.get(PASSWORD_VARIABLE))
            has_password = any(passwords.values()) or (is_local and secret_of(RESP_PASSWORD, os.environ))
            if not has_password:
                variable, secret = secret_from_environment(PASSWORD_VARIABLE)
                passwords[variable] = _quoted(secret)
        if is_local and not any(passwords.values()):
            passwords = _local_password()
        (user_source, user), (password_source, password) = _first(users), _first(passwords)
        # Without a password the client does not log in, and so acts as the default user.
        logs_in = password or colon or self.user
        credentials = f"{user}:{password}" if logs_in else user
        if any(paths := astuple(self.tls_files)):
            files = zip(("ssl_ca_certs", "ssl_certfile", "ssl_keyfile"), paths, strict=True)
            more = urlencode({name: path for name, path in files if path})
            scheme, query = "rediss", f"{query}&{more}".removeprefix("&")
        ways = f"--password-file{f', {PASSWORD_VARIABLE}' if is_ours else ''} or {_IN_URL}"
        url = f"{scheme}://{credentials}@{hosts}?{query}"
        is_padded = trim_secret(unquote(password)) != unquote(password)
        return Target(url, user_source if logs_in else "", password_source, ways, is_padded)

    def _flagged_password(self) -> dict[str, str]:
        if self.password_file is None:
            return {"--password": _quoted(self.password)}
        source = f"--password-file {self.password_file}"
        password = secret_in(self.password_file, "--password-file", trim_password)
        return {source: _quoted(required(password, source))}


def _target(login: Login, url: Url = None) -> Target:
    if url is None and (dev := running_dev()) is not None:
        return login.at(dev.url)._replace(is_dev=True)
    return login.at(_local_url(), is_local=True) if url is None else login.at(url)


def _local_url() -> str:
    """Returns the URL of this container's node, and the default one elsewhere."""
    stated = parse_addresses(os.environ.get("RIVERBUS_RESP_LISTEN", "")) if is_container(os.environ) else ()
    if not stated:
        return URL_DEFAULT
    listen = stated[0]
    return f"redis://127.0.0.1:{listen.port}" if listen.is_everywhere else f"redis://{listen}"


def _local_password() -> dict[str, str]:
    """Returns the password of a node with this environment, by its source. Raises ValueError."""
    if password := secret_of(RESP_PASSWORD, os.environ):
        return {RESP_PASSWORD: _quoted(password)}
    if not is_container(os.environ):
        return {}
    generated = Path(os.environ.get("RIVERBUS_NODE_DATA") or DATA_DEFAULT, PASSWORD_NAME)
    return {str(generated): _quoted(read_line(generated))} if os.path.exists(generated) else {}


with_login = with_options(with_options(TlsFiles)(Login))
with_target = with_options(with_login(_target))


def plain_target(url: str, source: str) -> Target:
    """A second server of a command, to which no option or variable for the login applies."""
    return Login().at(url, source, is_ours=False)._replace(url=url, ways=f"{_IN_URL} in {source}")


def parse_redis(url: str) -> tuple[Address, int | None]:
    """Returns a URL's address, and its database if it names one. Raises ValueError, which never shows the password."""
    base, question, options = url.partition("?")
    scheme, separator, rest = base.partition("://")
    location, _, database = rest.partition("/")
    if scheme not in ("redis", "rediss") or not separator:
        raise ValueError("the URL must begin with redis:// or rediss://, as in redis://HOST:6379")
    if database and not (database.isascii() and database.isdigit()):
        raise ValueError(
            "the URL's path must be a database number, as in redis://HOST:6379/0, got other text; "
            "write a / in a password as %2F"
        )
    return parse_url(f"{scheme}://{location}{question}{options}", port=REDIS_PORT), int(database) if database else None


def _first(values: dict[str, str]) -> tuple[str, str]:
    """The first source that has a value, and the value."""
    return next(((source, value) for source, value in values.items() if value), ("", ""))


def _quoted(text: str | None) -> str:
    return quote(text or "", safe="", errors="surrogateescape")


def run(target: Target, work: Coroutine[Any, Any, None], *, interrupted_code: int = 130) -> None:
    """Runs a client of `target`. Ends the process with `interrupted_code` on Ctrl-C."""
    try:
        uvloop.run(work)
    except KeyboardInterrupt:
        raise typer.Exit(interrupted_code) from None
    except (NotAccepted, StreamFailed, StreamGone) as error:
        output.fail(str(error.args[0] if error.args else error))
    except Refused as error:
        if "unknown command 'BUS." in error.reason:
            output.fail(
                "the server at this URL is not a Riverbus node, but perhaps a Redis: check the URL's host and port"
            )
        if error.code in ("NOAUTH", "WRONGPASS", "NOPERM"):
            output.fail(target.explained(f"{error.code} {error.reason}"))
        raise


def as_client(command: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Like `with_target`, for a command that is a coroutine."""

    @wraps(command)
    def run_it(target: Target, **given: Any) -> None:
        run(target, command(target, **given))

    return with_target(run_it)
