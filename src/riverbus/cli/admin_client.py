"""Sends requests to nodes' admin endpoints, and has the options of the commands that do so. Each request blocks.

`with_cluster` gives such a command a `Cluster`. That asks the socket in a node's data directory, or with `--admin` the
ports of any nodes, which want the operator's token.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from glob import iglob
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Annotated, Any, TypeVar
from urllib.parse import urlencode

import msgspec
import typer

from riverbus.cli import output
from riverbus.cli.dev_record import DATA_DEFAULT, running_dev
from riverbus.cli.options import TlsFiles, secret_from_environment, secret_in, with_options
from riverbus.messages.credentials import trim_secret
from riverbus.messages.refusals import Cause
from riverbus.quoting import echoed
from riverbus.runtime.admin.answers import ByNode
from riverbus.runtime.admin.local_socket import SOCKET_NAME, connect_in, named_in
from riverbus.runtime.config.units import Address, parse_addresses, parse_duration

if TYPE_CHECKING:
    import httpx2

TIMEOUT_S = 2.0
CHANGE_TIMEOUT_S = 20.0  # a node stores a change within 5 s, and may wait 13 s more until it is confirmed
POLL_S = 0.5  # between two requests for the progress of a change
TOKEN_VARIABLE = "RIVERBUS_ADMIN_OPERATOR_TOKEN"
SERVICE_DATA = Path("/var/lib/riverbus")  # of deploy/systemd/riverbus.service
_DATA_FROM_INIT = ("node-*/data", "riverbus-cluster/node-*/data")
_SHAPING = Lock()  # msgspec crashes if a thread decodes a type that another one is still analysing
_TOKEN_VARIABLES = [TOKEN_VARIABLE, "RIVERBUS_ADMIN_TOKEN"]

T = TypeVar("T")
Progress = TypeVar("Progress", bound=Mapping[str, object])
Endpoint = Address | Path  # an admin port, or a node's data directory

Data = Annotated[
    Path | None,
    typer.Option(
        envvar="RIVERBUS_NODE_DATA",
        readable=False,
        show_default=f"a running `riverbus dev`, {DATA_DEFAULT}, a node folder from `riverbus init`, or {SERVICE_DATA}",
        help="Data directory of a node that runs on this machine.",
    ),
]
Admin = Annotated[
    str | None,
    typer.Option(
        metavar="HOST:PORT,...",
        help="Connect to these admin addresses, of any nodes in the cluster, instead of using --data.",
    ),
]


def patience_of(wait: str) -> float:
    """Reads --wait as seconds. Ends the command if the option is wrong."""
    with output.usage_errors("--wait: "):
        return parse_duration(wait) / 1000


def _only_typed(context: typer.Context, token: str | None) -> str | None:
    """Drops a token that Typer took from a variable, because an earlier variable's file comes first."""
    source = context.get_parameter_source("token")
    return token if source is not None and source.name == "COMMANDLINE" else None


@dataclass(frozen=True, repr=False)
class Credentials:
    """What an admin port may ask for. The socket in a data directory needs none."""

    tls_files: TlsFiles
    token: Annotated[
        str | None,
        typer.Option(
            envvar=_TOKEN_VARIABLES,
            callback=_only_typed,
            help="Token for --admin: the value of admin.operator_token, or of admin.token for read-only access.",
        ),
    ] = None
    token_file: Annotated[Path | None, typer.Option(help="Read the token from this file instead of --token.")] = None


class NotSent(OSError):
    """No connection was established, so the request has had no effect."""


class NoAnswer(Exception):
    """No node answers. The arguments say why."""


class Cluster:
    """The nodes that an operator's command may ask. The first one that can answers, and is asked first from then on."""

    def __init__(self, credentials: Credentials, data: Data = None, admin: Admin = None) -> None:
        """Finds the endpoints and the credentials in a command's options. Ends the command if an option is wrong."""
        self.endpoints: Sequence[Endpoint] = ()
        self.is_remote = admin is not None
        self.may_have_acted = False  # a node may have received a request that it has not answered
        self.token: str | None = None
        self._token_source = ""
        self.tls: ssl.SSLContext | None = None
        if admin is None:
            self.endpoints = _default_nodes() if data is None else _nodes_in(data)
            return
        with output.usage_errors("--admin: "):
            self.endpoints = parse_addresses(admin)
        if not self.endpoints:
            output.fail(f"--admin must name at least one node as HOST:PORT, got {echoed(admin)}", code=output.USAGE)
        token, token_file = credentials.token, credentials.token_file
        self.tls = credentials.tls_files.context()
        if token_file is not None:
            token, self._token_source = secret_in(token_file, "--token-file"), f"--token-file {token_file}"
        elif token is not None:
            self._token_source = "--token"
        else:
            self._token_source, token = secret_from_environment(*_TOKEN_VARIABLES)
        self.token = trim_secret(token or "") or None

    def reasons_of(self, status: int, answer: Any) -> list[str]:
        """Why a node has refused a request."""
        if status == 401 and self.token is None:
            return [f"{answer}: see --token-file, or set {TOKEN_VARIABLE}"]
        if status == 401:
            return [f"{answer}: it refuses the token from {self._token_source}"]
        if status == 404 and answer == Cause.PATH_UNKNOWN():
            return ["this is the port for browsers (http.listen), not the admin port (admin.listen)"]
        reasons = answer.get("reasons") if isinstance(answer, dict) else None
        return list(map(str, reasons)) if isinstance(reasons, list) else [str(answer)]

    def ask(self, method: str, path: str, kind: type[T], given: Mapping[str, object] | None = None) -> T:
        """Sends a request, and returns the first answer, decoded as `kind`. Ends the command if no node gives one."""
        answer, problems = self.first_answer(method, path, kind, given)
        return output.fail(*problems) if answer is None else answer

    def change(
        self,
        path: str,
        kind: type[Progress],
        given: Mapping[str, object],
        wait: str,
        progress_path: str,
        progress: Callable[[Progress], str],
    ) -> tuple[Progress, str]:
        """Ask for a change, and poll until the cluster has followed it. Ends the command if it is refused.

        `progress` gets each answer, and returns what is left to do, or nothing. Returns the last answer, and what was
        left then.
        """
        patience_s = patience_of(wait)
        found = self.ask("POST", path, kind, given)
        until, said = time.monotonic() + patience_s, ""
        while (left := progress(found)) and time.monotonic() < until:
            if left != said:
                output.errors.print(left)
            said = left
            time.sleep(POLL_S)
            answer, problems = self.first_answer("GET", progress_path, kind)
            if answer is None:  # a node that was removed stops as soon as no shard needs it
                return found, "" if found.get("is_removed") else "; ".join(problems)
            found = answer
        return found, left

    def first_answer(
        self, method: str, path: str, kind: type[T], given: Mapping[str, object] | None = None
    ) -> tuple[T | None, Sequence[str]]:
        """The first answer, or None and the reasons. A node that says it has no majority speaks only for itself."""
        problems: list[str] = []
        lonely: T | None = None
        for endpoint in self.endpoints:
            try:
                timeout_s = TIMEOUT_S if lonely else CHANGE_TIMEOUT_S
                status, answer = ask(endpoint, path, self.token, self.tls, method, given, timeout_s)
            except OSError as error:
                self.may_have_acted |= not isinstance(error, NotSent)
                problems.append(f"no node answers at {endpoint}: {output.reason(error)}")
                continue
            if status != 200:
                problems += self.reasons_of(status, answer)
                if status == 503:
                    continue
                break  # another node would say the same
            try:
                found = shaped(answer, kind)
            except msgspec.ValidationError as error:
                problems.append(
                    f"{endpoint} gives an answer that this release can't read: {error}. "
                    "Use the node's release of this command"
                )
                break  # it may have carried the request out
            if method == "GET" and isinstance(answer, dict) and answer.get("trouble"):
                lonely = lonely or found
                continue
            self.endpoints = [endpoint, *(other for other in self.endpoints if other != endpoint)]
            return found, ()
        return lonely, () if lonely else list(dict.fromkeys(problems))

    async def about(self, report: str, given: Mapping[str, str]) -> Mapping[str, Any]:
        """A report of all nodes (core/delivery/reports.py). Raises NoAnswer.

        A node that is cut off from others does not know whether they live. So if one is missing in the first answer,
        all endpoints are asked, and their answers are joined.
        """
        path = f"/api/{report}?{urlencode(given)}"
        first, problems = self.first_answer("GET", path, ByNode[Any])
        if first is None:
            raise NoAnswer(*problems)
        others = self.endpoints[1:] if first["silent"] else ()
        answers = [
            first,
            *await asyncio.gather(*(asyncio.to_thread(self._answer_at, endpoint, path) for endpoint in others)),
        ]
        nodes = {node: answer for each in answers for node, answer in each["nodes"].items()}
        silent = {node: why for each in answers for node, why in each["silent"].items() if node not in nodes}
        return {"nodes": nodes, "silent": silent}

    def _answer_at(self, endpoint: Endpoint, path: str) -> Mapping[str, Any]:
        try:
            status, answer = ask(endpoint, path, self.token, self.tls)
        except OSError:
            status, answer = 0, None
        return answer if status == 200 else {"nodes": {}, "silent": {}}


with_credentials = with_options(with_options(TlsFiles)(Credentials))
with_cluster = with_options(with_credentials(Cluster))


def _default_nodes() -> list[Path]:
    """Finds the nodes of `riverbus dev`, of `riverbus serve`, of `riverbus init`'s folders, or of the systemd unit."""
    if (dev := running_dev()) is not None:
        return dev.directories
    if any(map(_is_running, nodes := _nodes_in(DATA_DEFAULT))):
        return nodes
    from_init = [Path(name) for pattern in _DATA_FROM_INIT for name in sorted(iglob(pattern))]
    return list(filter(_is_running, [*from_init, SERVICE_DATA])) or _nodes_in(DATA_DEFAULT)


def _is_running(data: Path) -> bool:
    """Also true for another user's directory, so that the command says who may use it."""
    try:
        (data / SOCKET_NAME).stat()
    except OSError as error:
        return isinstance(error, PermissionError) and os.path.isdir(data)
    return True


def _nodes_in(data: Path) -> list[Path]:
    """The directory itself, or the directories of the nodes that `riverbus dev` has made in it."""
    if os.path.exists(data / SOCKET_NAME):
        return [data]
    sockets = (sorted(iglob(f"{folder}/{SOCKET_NAME}", root_dir=data)) for folder in ("node-*", "dev/node-*"))
    return [(data / name).parent for name in next(filter(None, sockets), [])] or [data]


def ask(
    endpoint: Endpoint,
    path: str,
    token: str | None = None,
    tls: ssl.SSLContext | None = None,
    method: str = "GET",
    given: Mapping[str, object] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> tuple[int, Any]:
    """The status code, and the answer as decoded JSON or text. Uses HTTPS if `tls` is given. Raises OSError."""
    with requested(endpoint, path, token, tls, method, given, timeout_s) as response:
        return response.status_code, decoded(response.read())


def shaped(answer: Any, kind: type[T]) -> T:
    """An answer of `ask` as the type that the node has encoded. Raises msgspec.ValidationError.

    It goes through the JSON decoder, which is the inverse of the node's encoder. `msgspec.convert` is not: in JSON the
    keys of a dict are strings, whatever their type.
    """
    with _SHAPING:
        return msgspec.json.decode(msgspec.json.encode(answer), type=kind)


def decoded(body: bytes) -> Any:
    """Decodes a response's body as JSON, or else returns its text."""
    try:
        return msgspec.json.decode(body)
    except msgspec.DecodeError:
        return body.decode(errors="replace").strip()


@contextmanager
def requested(
    endpoint: Endpoint,
    path: str,
    token: str | None = None,
    tls: ssl.SSLContext | None = None,
    method: str = "GET",
    given: Mapping[str, object] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> Iterator[httpx2.Response]:
    """The response, to read its body within the block. `given` is sent as JSON. Raises OSError, also in the block."""
    import httpx2  # the import takes a tenth of a second, which commands that ask no node should not pay

    if isinstance(endpoint, Path):
        try:
            connect_in(endpoint, timeout_s).close()  # explains a failure, after which httpx2 would also leak its socket
        except OSError as error:
            raise NotSent(output.reason(error)) from error
    origin = "http://localhost" if isinstance(endpoint, Path) else f"{'https' if tls else 'http'}://{endpoint}"
    headers = {} if token is None else {b"Authorization": b"Bearer " + _header_bytes(token)}
    body = None if given is None else msgspec.json.encode(given)
    extensions = {"timeout": httpx2.Timeout(timeout_s).as_dict()}
    with ExitStack() as stack:
        try:
            socket = stack.enter_context(named_in(endpoint)) if isinstance(endpoint, Path) else None
            # A bare transport uses no proxy. Without TLS, verify=False only saves loading the system's certificates.
            transport = stack.enter_context(httpx2.HTTPTransport(verify=tls or False, uds=socket))
            request = httpx2.Request(method, origin + path, headers=headers, content=body, extensions=extensions)
            response = stack.enter_context(closing(transport.handle_request(request)))
        except httpx2.LocalProtocolError:  # its text would show the token
            raise NotSent(
                "the token has characters that an HTTP header cannot hold: "
                "check it for line breaks and invisible characters"
            ) from None
        except (httpx2.RemoteProtocolError, httpx2.ReadError, httpx2.WriteError) as error:
            raise OSError(_why_closed(error, endpoint, tls)) from error
        except (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.InvalidURL) as error:
            raise NotSent(_why_unanswered(error, endpoint, tls)) from error
        except httpx2.TransportError as error:
            raise OSError(_why_unanswered(error, endpoint, tls)) from error
        try:
            yield response
        except httpx2.TransportError as error:
            raise OSError(f"{endpoint} did not finish its answer: see that node's log, and try again") from error


def _why_unanswered(error: BaseException, endpoint: Endpoint, tls: ssl.SSLContext | None) -> str:
    while not isinstance(error, OSError) and error.__context__ is not None:  # httpx2 wraps the socket's error
        error = error.__context__
    if isinstance(error, ConnectionResetError | BrokenPipeError | ssl.SSLError):
        return _why_closed(error, endpoint, tls)
    return output.reason(error)


def _why_closed(error: BaseException, endpoint: Endpoint, tls: ssl.SSLContext | None) -> str:
    """Explains why an admin endpoint has probably closed the connection.

    A node with TLS says nothing to a client without TLS, or without the certificate that it wants.
    """
    if isinstance(endpoint, Path):
        return f"{endpoint} closed the connection without an answer"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is refused: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return "it does not speak TLS: leave out --tls-ca, or is this not the port of admin.listen?"
    if tls is None:
        return "it does not speak HTTP: if it uses admin.tls, give --tls-ca, or is this not the port of admin.listen?"
    return (
        "it closed the connection: if it uses admin.tls.ca, it wants a certificate (--tls-cert), and its log says more"
    )


def _header_bytes(token: str) -> bytes:
    """Encodes a token in Latin-1, which nodes of all releases read, or else in UTF-8."""
    try:
        return token.encode("latin-1")
    except UnicodeEncodeError:
        return token.encode(errors="surrogateescape")
