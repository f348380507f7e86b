"""The options of the commands that connect to the port for clients, and how these commands run their client."""

from __future__ import annotations

import os
from collections.abc import Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from urllib.parse import quote, urlencode

import typer
import uvloop

from riverbus.cli import output
from riverbus.cli.options import TlsFiles, secret_in, source_of, tls_options, with_options
from riverbus.client.values import Refused
from riverbus.messages import NotAccepted

URL_VARIABLE = "RIVERBUS_URL"
USER_VARIABLE = "RIVERBUS_USER"
PASSWORD_VARIABLE = "RIVERBUS_PASSWORD"
URL_DEFAULT = "redis://127.0.0.1:6380"
DEADLINE_S = 10.0  # how long a command looks for a node that accepts it
_NO_TLS = TlsFiles(None, None, None)
_IN_URL = "redis://[USER]:PASSWORD@HOST:PORT"

Url = Annotated[
    str,
    typer.Option(
        "--url",
        envvar=URL_VARIABLE,
        help="redis://[USER:PASSWORD@]HOST:PORT[,HOST:PORT...], or rediss:// for TLS. "
        "Without a password in it, RIVERBUS_USER and RIVERBUS_PASSWORD apply.",
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print one line of JSON for each result.")]


class Target(NamedTuple):
    """A server's URL with the login in it. The sources are flags or variables, and empty if nothing was given."""

    url: str
    user_source: str
    password_source: str
    ways: str  # to give a password

    def explained(self, problem: str) -> str:
        """If the server has refused the login or a right, this adds where the login came from."""
        before, code, _ = problem.partition("NOAUTH")
        if code:
            return f"{before}NOAUTH the server needs a password: give it by {self.ways}"
        if "WRONGPASS" not in problem and "NOPERM" not in problem:
            return problem
        return f"{problem.removesuffix('.')}. {self._origin()}"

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
        if variables := [name for name in (USER_VARIABLE, PASSWORD_VARIABLE) if name in (user, password)]:
            origin += f" If that is another program's login, unset {' and '.join(variables)} for this command."
        return origin


@dataclass(frozen=True, repr=False)
class Login:
    """The options that complete a URL."""

    tls_files: TlsFiles = _NO_TLS
    user: Annotated[str | None, typer.Option(help="Log in as this user.")] = None
    password: Annotated[str | None, typer.Option(help="The password. Other users of the machine can see it.")] = None
    password_file: Annotated[Path | None, typer.Option(help="Instead of --password: a file with it.")] = None

    def at(self, url: str, flag: str = "--url", *, is_ours: bool = True) -> Target:
        """Flags come first, then the URL, then the environment, whose password is not for others' servers.

        `flag` is the option or argument that has the URL. Ends the command if an option is wrong.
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
        (user_source, user), (password_source, password) = _first(users), _first(passwords)
        # Without a password the client does not log in, and so acts as the default user.
        logs_in = password or colon or self.user
        credentials = f"{user}:{password}" if logs_in else user
        if any(self.tls_files):
            files = zip(("ssl_ca_certs", "ssl_certfile", "ssl_keyfile"), self.tls_files, strict=True)
            more = urlencode({name: path for name, path in files if path})
            scheme, query = "rediss", f"{query}&{more}".removeprefix("&")
        ways = f"--password-file{f', {PASSWORD_VARIABLE}' if is_ours else ''} or {_IN_URL}"
        url = f"{scheme}://{credentials}@{hosts}?{query}"
        return Target(url, user_source if logs_in else "", password_source, ways)

    def _flagged_password(self) -> dict[str, str]:
        if self.password_file is None:
            return {"--password": _quoted(self.password)}
        if not (password := secret_in(self.password_file, "--password-file")):
            output.fail(f"--password-file {self.password_file}: is empty", code=output.USAGE)
        return {f"--password-file {self.password_file}": _quoted(password)}


def _target(login: Login, url: Url = URL_DEFAULT) -> Target:
    return login.at(url)


with_login = with_options(with_options(tls_options)(Login))
with_target = with_options(with_login(_target))


def plain_target(url: str, source: str) -> Target:
    """A second server of a command, to which no option or variable for the login applies."""
    return Login().at(url, source, is_ours=False)._replace(url=url, ways=f"{_IN_URL} in {source}")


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
    except NotAccepted as error:
        output.fail(str(error.args[0] if error.args else error))
    except Refused as error:
        if "unknown command 'BUS." in error.reason:
            output.fail("the server at this URL is not a Riverbus node, but perhaps a Redis")
        if error.code in ("NOAUTH", "WRONGPASS", "NOPERM"):
            output.fail(target.explained(f"{error.code} {error.reason}"))
        raise
