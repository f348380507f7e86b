"""`riverbus init` writes the files of a secure cluster, and prints the commands that come next."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated

import typer

from riverbus.cli import output
from riverbus.quoting import shell_word
from riverbus.runtime.provision.layout import Layout, Member, parse_proxy

_HostsArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="HOST...", help="Host name or IP address of each node. Repeat a host to run several nodes on it."
    ),
]
_NameOption = Annotated[
    list[str] | None,
    typer.Option(help="Additional name for the certificates, such as a load balancer's host name. Can be repeated."),
]
_ProxyOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="IP",
        help="Address or network of an HTTP proxy, whose X-Forwarded-For header the nodes and edges trust. The first "
        "--name becomes their public URL. Can be repeated.",
    ),
]
_ListenOption = Annotated[
    str | None,
    typer.Option(
        metavar="IP",
        help="IP address that the nodes listen on. Defaults to each node's own address, or to 0.0.0.0 if the node "
        "has a host name.",
    ),
]
_LearnerOption = Annotated[
    bool,
    typer.Option("--learner", help="With --add, make the new nodes learners, which replicate data but do not vote."),
]
_FromEnvOption = Annotated[
    bool,
    typer.Option(
        "--from-env", help="Reuse the password, tokens, app and settings from the RIVERBUS_* environment variables."
    ),
]


def init(
    hosts: _HostsArgument = None,
    directory: Annotated[Path, typer.Option("--dir", help="Directory to write the files to.")] = Path(
        "riverbus-cluster"
    ),
    edge: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST", help="Also generate files for an edge on this host. Can be repeated."),
    ] = None,
    name: _NameOption = None,
    proxy: _ProxyOption = None,
    listen: _ListenOption = None,
    base_port: Annotated[
        int | None,
        typer.Option(min=1, max=65_535, help="Assign each node its own four ports, starting at this port."),
    ] = None,
    days: Annotated[
        int, typer.Option(min=1, max=3650, help="Number of days for which the nodes' certificates are valid.")
    ] = 730,
    add: Annotated[
        bool,
        typer.Option("--add", help="Generate files for additional nodes or edges of the existing cluster in --dir."),
    ] = False,
    learner: _LearnerOption = False,
    renew: Annotated[bool, typer.Option("--renew", help="Renew all certificates in --dir.")] = False,
    from_env: _FromEnvOption = False,
) -> None:
    """Generate the files for a secure cluster: configurations for its nodes, HAProxy and Prometheus, and secrets."""
    from riverbus.runtime.provision import files
    from riverbus.runtime.provision.inherited import inherit

    if from_env and (add or renew):
        output.fail("--from-env must go without --add and --renew, which keep the settings in --dir", code=output.USAGE)
    if proxy and (add or renew):
        output.fail("--proxy must go without --add and --renew: edit http.proxies instead", code=output.USAGE)
    if renew and (hosts or edge or add or listen or base_port):
        output.fail(
            "--renew is for all nodes, so it must come with nothing but --dir, --name and --days", code=output.USAGE
        )
    if not renew and not hosts and not (add and edge):
        output.fail(
            "the nodes' hosts must be given, as in: riverbus init 10.0.0.1 10.0.0.2 10.0.0.3", code=output.USAGE
        )
    if learner and not (add and hosts):
        output.fail("--learner must come with --add, as in: riverbus init --add --learner 10.0.0.4", code=output.USAGE)
    with output.usage_errors():
        inherited = inherit(os.environ) if from_env else None
        layout = files.read_layout(directory) if add or renew else Layout()
        layout.update(_split(name), listen, base_port)
        old = list(layout.members)
        new = layout.add(_split(hosts))
        edges = layout.add_edges(_split(edge))
        if renew:
            steps = _after_renewal(directory, files.renew(directory, layout, days), days)
        elif add:
            old = files.add(directory, layout, new, edges, days)
            steps = _after_adding(directory, old, new, edges, len(edges) == len(layout.edges), learner)
        else:
            files.create(directory, layout, days, inherited, [*map(parse_proxy, _split(proxy))])
            steps = _after_creation(directory, new, edges, days)
    output.say(*steps)
    if inherited and inherited.left_out:
        output.errors.print(f"left out, as they belong to the old machine: {', '.join(inherited.left_out)}")
    if not old and len(new) % 2 == 0:
        output.errors.print(f"warning: {len(new)} nodes survive no more failures than {len(new) - 1}")


def _split(words: Sequence[str] | None) -> list[str]:
    return [part.strip() for word in words or () for part in word.split(",")]


def _after_creation(directory: Path, members: Sequence[Member], edges: Sequence[Member], days: int) -> Iterator[str]:
    yield f"Wrote {directory}, with certificates for {days} days. Keep it private, for --add and --renew."
    yield from _starting(directory, members)
    yield from _starting(directory, edges)
    yield from ("", "When all nodes run, try:")
    login = ("--tls-ca", directory / "client/ca.pem", "--password-file", directory / "client/password")
    yield _command("riverbus", "pub", "chat", "hello", "--url", f"rediss://{_addresses(members, 'resp')}", *login)
    yield _command("riverbus", "doctor", *_admin_options(directory, members))
    yield ""
    yield f"Browsers use app 1 at wss://{members[0].address('http')}. Its key and secret are in {directory / 'client'}."
    yield f"For HAProxy and Prometheus, install {_companions(directory)} (docs/operate/production.md)."


def _after_adding(
    directory: Path,
    old: Sequence[Member],
    new: Sequence[Member],
    edges: Sequence[Member],
    are_first_edges: bool,
    are_learners: bool,
) -> Iterator[str]:
    yield f"Wrote {', '.join(member.folder for member in (*new, *edges))} in {directory}."
    if edges:
        changed = ("riverbus.toml", "edge-secrets") if are_first_edges else ("edge-secrets",)
        then = "Restart them one at a time" if are_first_edges else "Reload them"
        yield from ("", f"Changed {' and '.join(changed)} of {', '.join(member.folder for member in old)}.")
        yield f"{then}." if old[0].is_local else f"{then}, after copying:"
        for member in () if old[0].is_local else old:
            yield from (_copy(directory / member.folder / name, member, f"{member.folder}/") for name in changed)
    yield from _starting(directory, new)
    if new:
        yield from ("", "Then add them to the cluster:")
        role = ["--learner"] if are_learners else []
        yield _command(
            "riverbus", "member", "add", *(member.id for member in new), *role, *_admin_options(directory, old)
        )
    yield from _starting(directory, edges)
    yield from ("", f"Updated {_companions(directory)}. Install them again, and reload both programs.")


def _companions(directory: Path) -> str:
    return f"{directory / 'haproxy'} and {directory / 'prometheus'}"


def _after_renewal(directory: Path, members: Sequence[Member], days: int) -> Iterator[str]:
    names = " and ".join(dict.fromkeys(f"{member.kind}.pem" for member in members))
    yield f"Renewed {names} of {', '.join(member.folder for member in members)} for {days} days."
    yield "A running node reloads that file within 10 s."
    if not members[0].is_local:
        yield from ("", "Copy each to its node's folder. With systemd, copy it on to /etc/riverbus.")
        for member in members:
            yield _copy(directory / member.folder / f"{member.kind}.pem", member, f"{member.folder}/")


def _starting(directory: Path, members: Sequence[Member]) -> Iterator[str]:
    """Yields the lines that say how to start these nodes, or these edges."""
    if not members:
        return
    kind, command = ("node", "serve") if members[0].kind == "node" else ("edge", "edge")
    if all(member.is_local for member in members):
        yield from ("", f"Start the {kind}s:")
        for member in members:
            yield _command("riverbus", command, "--config", directory / member.folder / "riverbus.toml") + " &"
        return
    yield from ("", f"Copy each {kind}'s folder to its machine:")
    for member in members:
        yield _copy(directory / member.folder, member)
    yield from ("", f"Start each {kind} there, or install its folder for systemd (docs/operate/production.md):")
    for member in members:
        yield _command("riverbus", command, "--config", f"{member.folder}/riverbus.toml")


def _copy(source: Path, member: Member, target: str = "") -> str:
    """Returns the scp command that copies `source` to a member's machine.

    The source is made absolute, or scp could read it as an option or a host.
    """
    host = f"[{member.host}]" if ":" in member.host else member.host
    return _command("scp", "-rp", source.absolute(), f"{host}:{target}")


def _admin_options(directory: Path, members: Sequence[Member]) -> tuple[object, ...]:
    ca, token = directory / "client/ca.pem", directory / "client/operator-token"
    return "--admin", _addresses(members, "admin"), "--tls-ca", ca, "--token-file", token


def _addresses(members: Sequence[Member], section: str) -> str:
    return ",".join(str(member.address(section)) for member in members)


def _command(*words: object) -> str:
    return "  " + " ".join(map(shell_word, words))
