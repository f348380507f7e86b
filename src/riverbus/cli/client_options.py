"""The options of the commands that connect to the port for clients, and how these commands run their client."""

from __future__ import annotations

import os
from collections.abc import Coroutine
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from urllib.parse import quote, urlencode

import typer
import uvloop

from riverbus.cli import output
from riverbus.cli.options import TlsFiles, secret_in, tls_options, with_options
from riverbus.client.nouns import Refused
from riverbus.messages import NotAccepted

Url = Annotated[
    str,
    typer.Option(
        "--url",
        envvar="RIVERBUS_URL",
        help="redis://[USER:PASSWORD@]HOST:PORT[,HOST:PORT...], or rediss:// for TLS. "
        "Without a password in it, RIVERBUS_USER and RIVERBUS_PASSWORD apply.",
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print one line of JSON for each result.")]
URL_DEFAULT = "redis://127.0.0.1:6380"
DEADLINE_S = 10.0  # how long a command looks for a node that accepts it
USER_VARIABLE = "RIVERBUS_USER"
PASSWORD_VARIABLE = "RIVERBUS_PASSWORD"


class Login(NamedTuple):
    """The options that complete a URL."""

    tls_files: TlsFiles
    user: str | None
    password: str | None

    def added_to(self, url: str, *, is_ours: bool = True) -> str:
        """Flags come first, then the URL, then the environment, whose password is not for others' servers."""
        scheme, _, rest = url.partition("://")
        if scheme not in ("redis", "rediss"):
            return url  # for parse_url to refuse
        rest, _, query = rest.partition("?")
        credentials, _, hosts = rest.rpartition("@")
        user, colon, password = credentials.partition(":")
        if is_ours and not colon:
            user = user or _quoted(os.environ.get(USER_VARIABLE))
            password = _quoted(os.environ.get(PASSWORD_VARIABLE))
        user, password = _quoted(self.user) or user, _quoted(self.password) or password
        # Without a password the client would not log in, and so act as the default user.
        credentials = f"{user}:{password}" if password or colon or self.user else user
        if any(self.tls_files):
            files = zip(("ssl_ca_certs", "ssl_certfile", "ssl_keyfile"), self.tls_files, strict=True)
            more = urlencode({name: path for name, path in files if path})
            scheme, query = "rediss", f"{query}&{more}".removeprefix("&")
        return f"{scheme}://{credentials}@{hosts}?{query}"


def _quoted(text: str | None) -> str:
    return quote(text or "", safe="", errors="surrogateescape")


@with_options(tls_options)
def login_options(
    tls_files: TlsFiles,
    user: Annotated[str | None, typer.Option(help="Log in as this user.")] = None,
    password: Annotated[str | None, typer.Option(help="The password. Other users of the machine can see it.")] = None,
    password_file: Annotated[Path | None, typer.Option(help="Instead of --password: a file with it.")] = None,
) -> Login:
    if password_file is not None and not (password := secret_in(password_file, "--password-file")):
        output.fail(f"--password-file {password_file}: is empty", code=output.USAGE)
    return Login(tls_files, user, password)


@with_options(login_options)
def _url_options(login: Login, url: Url = URL_DEFAULT) -> str:
    return login.added_to(url)


# Decorates a command whose first parameter is a URL.
asks_bus = with_options(_url_options)


def explained(problem: str, *, is_ours: bool = True) -> str:
    """If a server has refused the login, this says how to give a password."""
    variable = f", {PASSWORD_VARIABLE}" if is_ours else ""
    ways = f"--password-file{variable} or redis://[USER]:PASSWORD@HOST:PORT"
    before, code, _ = problem.partition("NOAUTH")
    if code:
        return f"{before}NOAUTH the server needs a password: give it by {ways}"
    return f"{problem} Check --user, and {ways}" if "WRONGPASS" in problem else problem


def run(work: Coroutine[Any, Any, None], *, interrupted_code: int = 130) -> None:
    """Ends the process with `interrupted_code` on Ctrl-C."""
    try:
        uvloop.run(work)
    except KeyboardInterrupt:
        raise typer.Exit(interrupted_code) from None
    except NotAccepted as error:
        output.fail(str(error.args[0] if error.args else error))
    except Refused as error:
        if "unknown command 'BUS." in error.reason:
            output.fail("the server at this URL is not a Riverbus node, but perhaps a Redis")
        if error.code in ("NOAUTH", "WRONGPASS"):
            output.fail(explained(f"{error.code} {error.reason}"))
        raise
