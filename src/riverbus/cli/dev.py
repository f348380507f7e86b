"""`riverbus dev --nodes 3` runs a cluster on this machine. Each node is a process of its own.

Node i (from 0) serves Redis clients on port P+i. Its ports for peers and admin follow, each a stride higher. Browsers
have one port for all nodes, so that a web client whose node was killed finds another one at the same address.
Edges, and the nodes' ports for them, begin four strides above P.
When the cluster can commit, the command prints the addresses and some commands to try. In a pipe the last line is
`ready`. If a node ends before that, it prints the end of its log and fails.

A node that is killed later comes back after a few seconds. On a terminal, typing its number kills it, or brings it
back at once. When this process ends, however it ends, all nodes are killed.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
import signal
import ssl
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from rich.console import Group
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from riverbus import certificates, limits
from riverbus.cli import output
from riverbus.cli.admin_client import TOKEN_VARIABLE
from riverbus.cli.dev_node import Node
from riverbus.cli.dev_record import DEV_DATA_DEFAULT, DevRecord, announced, directory_of, is_found_from_anywhere
from riverbus.cli.options import as_seconds
from riverbus.quoting import shell_word
from riverbus.runtime.config.units import Address
from riverbus.runtime.config.variables import DEV_NODE
from riverbus.text_files import read_text

if TYPE_CHECKING:
    from riverbus.cli.console_server import DevConsole
    from riverbus.runtime.config.config import Config
    from riverbus.runtime.config.sections import Admin
    from riverbus.runtime.config.users import Tls

BASE_PORT, HTTP_PORT, CONSOLE_PORT = 6380, 6001, 9601
STRIDE_MIN = 10
READY_DEADLINE_S = 60.0
_CHAT = "a demo chat: open it in two browser tabs"
_CONSOLE = "inspect the cluster, channels and messages, and kill nodes with a click"
_ANSWER = "a streamed answer: reload the page, or kill its backend"
POLL_S = 0.1
_PROGRAM = (sys.executable, "-m", "riverbus.cli")
_NODE_VARIABLES = {"RIVERBUS_HTTP_SHARED": "true", DEV_NODE: "1"}
REVIVE_S = 5.0  # long enough to see that the others go on without it


def _any_certificate(tls: Tls) -> ssl.SSLContext | None:
    """Returns a context for HTTPS that accepts any certificate, or None if TLS is off.

    It presents the nodes' own certificate, because nodes with `ca` ask for one.
    """
    if tls.cert is None:
        return None
    context = certificates.client_context(cert=tls.cert, key=tls.key)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


_EdgesOption = Annotated[
    int,
    typer.Option(
        min=0,
        max=limits.NODES_MAX,
        help="Number of edges. An edge serves clients but stores no data, so its clients stay connected when a "
        "node fails.",
    ),
]
_BasePortOption = Annotated[
    int,
    typer.Option(
        metavar="P",
        min=1,
        max=65_535,
        help="First port for Redis clients. The nodes listen on P, P+1, P+2 and so on.",
    ),
]


def dev(
    nodes: Annotated[int, typer.Option(min=1, max=limits.NODES_MAX, help="Number of nodes.")] = 3,
    edges: _EdgesOption = 0,
    base_port: _BasePortOption = BASE_PORT,
    http_port: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=65_535,
            help="Port for browsers, shared by all nodes. Defaults to 6001, or with another --base-port to the first "
            "port after the nodes' ports.",
        ),
    ] = None,
    data: Annotated[Path, typer.Option(metavar="DIR", help="Directory for the data of all nodes.")] = DEV_DATA_DEFAULT,
    shards: Annotated[int | None, typer.Option(help="Number of shards (Raft groups).")] = None,
    config: Annotated[Path | None, typer.Option(help="Configuration file (TOML) for all nodes.")] = None,
    revive: Annotated[
        float, typer.Option(metavar="SECONDS", parser=as_seconds, help="Restart a killed node after this delay.")
    ] = REVIVE_S,
) -> None:
    """Run a development cluster on this machine until you press Ctrl-C. Killed nodes restart automatically."""
    stride = max(STRIDE_MIN, nodes, edges)
    last = base_port + 3 * stride
    of_edges = range(last + stride, last + 5 * stride) if edges else range(0)
    if (highest := max([last + 1, *of_edges])) > 65_535:
        output.fail(
            f"--base-port {base_port}: {nodes} nodes need the ports up to {highest}: choose a lower one",
            code=output.USAGE,
        )
    configured_by = [] if config is None else ["--config", str(config)]
    more = [*configured_by] if shards is None else ["--shards", str(shards), *configured_by]
    settings = _settings(config)
    try:
        secret_file = _secret_file(data / "secret", 32)
        edge_secret = _secret_file(data / "edge-secret", 32) if edges else None
        token = read_text(_secret_file(data / "operator-token", 16)).strip()
    except OSError as error:
        output.fail(f"--data {data}: {error.strerror}")
    if (configured := settings.admin.operator_token) is not None:
        token = configured.get_secret_value()
    os.environ[TOKEN_VARIABLE] = token  # for the nodes
    if http_port is not None and base_port <= http_port < last:
        output.fail(
            f"--http-port {http_port}: the nodes use the ports from {base_port} to {last - 1}: choose another one",
            code=output.USAGE,
        )
    if http_port in of_edges:
        output.fail(
            f"--http-port {http_port}: edges use {of_edges[0]} to {of_edges[-1]}: choose another one", code=output.USAGE
        )
    http = Address("127.0.0.1", http_port or (HTTP_PORT if base_port == BASE_PORT else last))
    more += ["--secret-file", str(secret_file), "--http", str(http)]
    members = _plan(nodes, base_port, stride, data, more, settings.admin)
    if edge_secret is not None:
        members += _plan_edges(edges, members, of_edges[0], stride, edge_secret, configured_by)
    has_built_in = any(app.is_local for app in settings.apps)
    chat = f"{'https' if settings.http.tls.is_on else 'http'}://{http}" if has_built_in else ""
    console = Address("127.0.0.1", CONSOLE_PORT if base_port == BASE_PORT else last + 1)
    raise typer.Exit(asyncio.run(_run(members, settings, revive, chat, console, token)))


def _settings(path: Path | None) -> Config:
    """The configuration that all nodes share. Ends the command if it has an error."""
    from riverbus.runtime.config.config import ConfigError, load
    from riverbus.runtime.config.warnings import node_warnings

    here = {"listen": "127.0.0.1:0"}
    flags = {"node": {"id": 1, "cluster": ""}, "resp": here, "peer": here, "admin": here, "http": here}
    try:
        config = load(path, flags, for_development=True)
    except ConfigError as error:
        output.fail(*error.problems, code=output.USAGE)
    for warning in (*node_warnings(config), *config.doubts):
        output.errors.print(f"warning: {warning}")
    return config


def _secret_file(path: Path, size: int) -> Path:
    """A file with a secret of so many bytes, made at the first start. Raises OSError."""
    from riverbus.runtime.disk.files import new_file

    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    with suppress(FileExistsError), new_file(path) as file:
        file.write(f"{secrets.token_hex(size)}\n".encode())
    return path


def _plan(count: int, base_port: int, stride: int, data: Path, more: list[str], settings: Admin) -> list[Node]:
    token = None if settings.token is None else settings.token.get_secret_value()
    tls = _any_certificate(settings.tls)

    def address(kind: int, number: int) -> Address:
        return Address("127.0.0.1", base_port + kind * stride + number)

    cluster = ",".join(f"{number + 1}={address(1, number)}" for number in range(count))
    members = []
    for number in range(count):
        resp, peer, admin = (address(kind, number) for kind in range(3))
        command = [*_PROGRAM, "serve", "--node-id", str(number + 1), "--data", str(directory_of(data, number + 1))]
        command += ["--resp", str(resp), "--peer", str(peer), "--admin", str(admin)]
        command += ["--cluster", cluster, *more]
        log = data / f"node-{number + 1}.log"
        members.append(Node(number + 1, resp, admin, log, command, token, tls, dict(_NODE_VARIABLES)))
    return members


def _plan_edges(count: int, nodes: list[Node], first: int, stride: int, secret: Path, more: list[str]) -> list[Node]:
    """Returns `count` edges that are not started yet, and gives each node a port for them.

    From `first` on, there is a stride of ports each for the edges' Redis clients, browsers and admin, and for their
    links to the nodes.
    """
    homes = [f"127.0.0.1:{first + 3 * stride + at}" for at in range(len(nodes))]
    for node, home in zip(nodes, homes, strict=True):
        node.environment |= {"RIVERBUS_GATEWAY_LISTEN": home, "RIVERBUS_GATEWAY_SECRET_FILE": str(secret)}
    edges = []
    for at in range(count):
        resp, http, admin = (Address("127.0.0.1", first + kind * stride + at) for kind in range(3))
        command = [*_PROGRAM, "edge", "--homes", ",".join(homes), "--secret-file", str(secret)]
        command += ["--resp", str(resp), "--http", str(http), "--admin", str(admin), *more]
        log = secret.with_name(f"edge-{at + 1}.log")
        edges.append(Node(at + 1, resp, admin, log, command, nodes[0].token, nodes[0].tls, {}, http))
    return edges


async def _run(members: list[Node], config: Config, revive_s: float, chat: str, console_at: Address, token: str) -> int:
    """Runs the nodes, the edges and the console until the command ends, and returns the exit code.

    `chat` is the built-in app's URL, if there is one. `token` is the operator's.
    """
    loop = asyncio.get_running_loop()
    console: DevConsole | None = None
    nodes = [member for member in members if member.http is None]
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop.set)
    try:
        if output.is_terminal():
            output.console().print(f"Starting {len(nodes)} nodes ...", style="dim")
        for node in members:
            await node.start()
        stopping = asyncio.create_task(stop.wait())
        readying = asyncio.create_task(_until_ready(members))
        await asyncio.wait([stopping, readying], return_when=asyncio.FIRST_COMPLETED)
        if not readying.done():
            readying.cancel()
            return 0
        if problems := readying.result():
            output.complain(*problems)
            return output.FAILED
        try:
            shards = nodes[0].ask("/status")[1]["shards"]
        except OSError as error:
            output.complain(*await nodes[0].why_silent(error))
            return output.FAILED
        console = _console(nodes, token)
        login = f"#token={token}" if config.admin.operator_token is None else ""  # else whoever set it knows it
        url = f"http://{await console.start(console_at)}/{login}"
        record = DevRecord(_url_of(nodes, "rediss" if config.tls.is_on else "redis"), len(nodes))
        with announced(nodes[0].log.parent, record):
            _introduce(members, shards, config, revive_s, chat, url)
            return await _watch(members, revive_s, stopping)
    finally:
        if console is not None:
            await console.close()
        for group in ([edge for edge in members if edge not in nodes], nodes):
            await asyncio.gather(*(member.stop() for member in group))


def _console(members: list[Node], token: str) -> DevConsole:
    from riverbus.cli.console_server import DevConsole  # a tenth of a second, in which the nodes start already
    from riverbus.runtime.admin.guards import Guard

    return DevConsole(members, Guard(members[0].token, token), members[0].tls)


async def _until_ready(members: list[Node]) -> list[str]:
    """Wait until every node can commit. Returns the problems that make this impossible, or []."""
    deadline = asyncio.get_running_loop().time() + READY_DEADLINE_S
    waiting: dict[str, str] = {node.name: "has not been asked" for node in members}
    while waiting:
        for node in members:
            if node.process is not None and node.process.returncode is not None:
                return [node.ending(), *node.log_tail()]
        if asyncio.get_running_loop().time() > deadline:
            return [f"{name} is not ready after {READY_DEADLINE_S:.0f} s: {why}" for name, why in waiting.items()]
        for node in members:
            if node.name in waiting:
                reasons = await asyncio.to_thread(node.unready)
                if reasons:
                    waiting[node.name] = reasons
                else:
                    node.is_ready = True
                    del waiting[node.name]
        if waiting:
            await asyncio.sleep(POLL_S)
    return []


async def _watch(members: list[Node], revive_s: float, stopping: asyncio.Task[bool]) -> int:
    """Returns the exit code, when the command is asked to stop or when no node is left that could come back."""
    keeping = [asyncio.create_task(_keep(node, revive_s)) for node in members]
    left = asyncio.ensure_future(
        asyncio.wait([task for task, node in zip(keeping, members, strict=True) if node.http is None])
    )
    if sys.stdin is not None and sys.stdin.isatty():
        asyncio.get_running_loop().add_reader(sys.stdin.fileno(), _on_keys, members)
    try:
        await asyncio.wait([stopping, left], return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in keeping:
            task.cancel()
        await asyncio.wait([left, *keeping])  # from now on no task starts a node
    if stopping.done():
        return 0
    output.errors.print("riverbus: all nodes have failed")
    return output.FAILED


async def _keep(node: Node, revive_s: float) -> None:
    """Start the node again whenever it ends. Returns when it fails twice in a row."""
    problems: list[str] = []
    while True:
        assert node.process is not None
        code = await node.process.wait()
        if code > 0:  # it ended by itself, and its log has the reason
            output.errors.print("\n".join(node.log_tail()))
            if problems:
                output.errors.print(
                    f"{node.name} ended with code {code} again, and will not be restarted. To start it yourself, run:",
                    style="red",
                )
                output.errors.print(f"  {' '.join(map(shell_word, node.command))}")
                return
        output.errors.print(f"{node.ending()}; restarting it in {revive_s:g} s", style="yellow")
        node.wanted.clear()
        with suppress(TimeoutError):
            await asyncio.wait_for(node.wanted.wait(), revive_s)
        await node.start()
        output.errors.print(f"{node.name} is restarting as process {node.process.pid}", style="dim")
        problems = await _until_ready([node])
        if not problems:
            output.errors.print(f"{node.name} is ready again and has caught up", style="green")


def _on_keys(members: list[Node]) -> None:
    """Reads a line from the terminal, and kills or starts the nodes (1, 2, ...) and edges (e1, ...) that it names."""
    if os.tcgetpgrp(sys.stdin.fileno()) != os.getpgrp():
        return  # this process is in the background, so the line is for the shell
    line = os.read(sys.stdin.fileno(), 4096)
    if not line:  # Ctrl-D
        asyncio.get_running_loop().remove_reader(sys.stdin.fileno())
    for node in members:
        if node.key.encode() in line.split():
            node.change("start" if node.state == "stopped" else "kill")


def program() -> str:
    """How to call `riverbus` from another terminal, where the virtual environment may not be active."""
    here = Path(sys.executable).with_name("riverbus")
    found = shutil.which("riverbus")
    if found is not None and here.exists() and Path(found) != here and os.path.samefile(found, here):
        return "riverbus"  # the PATH has a link to it
    return shell_word(str(here)) if here.exists() else f"{shell_word(sys.executable)} -m riverbus.cli"


def _url_of(nodes: list[Node], scheme: str) -> str:
    return f"{scheme}://{','.join(str(node.resp) for node in nodes)}"


def suggestions(nodes: list[Node], scheme: str) -> list[tuple[str, str]]:
    """Pairs of what a command does, and the command. A reader can copy it into any terminal as it is."""
    name = program()
    directory = nodes[0].log.parent.absolute()
    url = data = ""
    if not is_found_from_anywhere(directory):
        url = f" --url {_url_of(nodes, scheme)}"
        data = f" --data {shell_word(str(directory))}"
    found = [
        ("subscribe to a channel; the subscription survives a node failure", f"{name} sub chat{url}"),
        ("publish a message and print its ID", f"{name} pub chat hello{url}"),
        ("print the channel's history", f"{name} log chat{url}"),
        ("show the status and role of each node", f"{name} status{data}"),
        ("watch traffic and slow subscribers live", f"{name} top{data}"),
    ]
    if shutil.which("redis-cli"):
        tls = "--tls " if scheme == "rediss" else ""
        answer = "publish with redis-cli, which prints the number of subscribers"
        found.insert(2, (answer, f"redis-cli {tls}-p {nodes[-1].resp.port} publish chat hello"))
    return found


def _led_shards(node: Node, shards: list[dict[str, Any]]) -> list[str]:
    return [str(each["shard"]) for each in shards if each["leader"] == node.id]


def _roles(nodes: list[Node], shards: list[dict[str, Any]]) -> dict[int, str]:
    """Returns the Raft role of each node by its ID, given the `shards` of a node's /status."""
    roles = {}
    for node in nodes:
        led = _led_shards(node, shards)
        if not led:
            roles[node.id] = "follower"
        elif len(shards) == 1:
            roles[node.id] = "leader"
        else:
            roles[node.id] = f"leader of {'shard' if len(led) == 1 else 'shards'} {', '.join(led)}"
    return roles


def _introduce(
    members: list[Node], shards: list[dict[str, Any]], config: Config, revive_s: float, chat: str, console_url: str
) -> None:
    """Prints a table on a terminal, and plain lines in a pipe. Scripts parse those lines, so keep their format."""
    nodes = [member for member in members if member.http is None]
    edges = [member for member in members if member.http is not None]
    redis = "rediss" if config.tls.is_on else "redis"
    admin, http = ("https" if tls.is_on else "http" for tls in (config.admin.tls, config.http.tls))
    commands = suggestions(nodes, redis)
    if not output.is_terminal():
        for node in nodes:
            output.say(
                f"{node.name}: {redis}://{node.resp}  {admin}://{node.admin}/metrics  process {node.pid}  "
                f"leads shards {' '.join(_led_shards(node, shards)) or 'none'}  log {node.log}"
            )
        for edge in edges:
            output.say(
                f"{edge.name}: {redis}://{edge.resp}  {http}://{edge.http}  {admin}://{edge.admin}/metrics  "
                f"process {edge.pid}  log {edge.log}"
            )
        if chat:
            output.say(f"chat  {chat}  {_CHAT}")
            output.say(f"answer  {chat}/answer  {_ANSWER}")
        output.say(f"console  {console_url}  {_CONSOLE}")
        for shown, command in commands:
            output.say(f"try: {command}  # {shown}")
        output.say("ready")
        return
    roles = _roles(nodes, shards)
    parts: list[Table | str] = [_table("node", redis, "role", [(it, roles[it.id]) for it in nodes])]
    if edges:
        parts += ["", _table("edge", redis, "for browsers", [(edge, f"{http}://{edge.http}") for edge in edges])]
    console = output.console()
    title = f"Riverbus: a cluster of {len(nodes)} nodes on this machine" if len(nodes) > 1 else "Riverbus: one node"
    console.print(Panel(Group(*parts), title=title, title_align="left", border_style="cyan", expand=False))
    if chat:
        console.print(Text.assemble(("\nchat", "bold"), "  ", (chat, "bold green"), f"  {_CHAT}"))
        console.print(Text.assemble(("answer", "bold"), "  ", (f"{chat}/answer", "bold green"), f"  {_ANSWER}"))
    console.print(Text.assemble(("console", "bold"), "  ", (console_url, "bold green")), soft_wrap=True)
    console.print(f"  {_CONSOLE}")
    console.print("\nIn another terminal:\n")
    for shown, command in commands:
        console.print(Text(f"  # {shown}", "dim"), soft_wrap=True)
        console.print(Text(f"  {command}", "bold green"), soft_wrap=True)
    console.print()
    if len(nodes) > 2:
        console.print(
            "[bold]Try killing a node:[/] type its number and press Enter. The others keep a quorum, so nothing is "
            "lost.",
            markup=True,
        )
    else:
        console.print("[bold]To kill a node,[/] type its number and press Enter.", markup=True)
    if edges:
        console.print("Clients of an edge stay connected when a node fails. To kill an edge, type e1.")
    console.print(
        f"It restarts after {revive_s:g} s, or when you type its number again. Press Ctrl-C to stop the cluster."
    )
    console.print(f"The data and logs are kept in {nodes[0].log.parent}.\n", soft_wrap=True)


def _table(kind: str, scheme: str, title: str, rows: list[tuple[Node, str]]) -> Table:
    """Builds a table of nodes or edges, with their addresses and process ids.

    Each row has a node or an edge, and its cell in the column `title`.
    """
    table = Table(box=None, pad_edge=False, header_style="dim")
    for heading in (kind, "for Redis clients", title, "process"):
        table.add_column(heading, no_wrap=True)
    for member, cell in rows:
        table.add_row(member.key, Text(f"{scheme}://{member.resp}", "bold"), cell, str(member.pid))
    return table
