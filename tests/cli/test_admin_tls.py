"""Commands ask nodes over HTTPS, also with a certificate of their own, and say what is missing."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from riverbus.cli.admin_client import ask
from riverbus.cli.options import TlsFiles
from riverbus.runtime.config.units import Address
from tests.deploy import image
from tests.kit.ports import free_port_range
from tests.kit.processes import free_listeners, riverbus, serving
from tests.runtime.certificates import Authority

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("node")


@pytest.fixture(scope="module")
def places(authority: Authority, folder: Path) -> Iterator[tuple[Address, Address]]:
    """The port for clients, which speaks no TLS, and the admin port of a node that wants certificates there."""
    ports = free_listeners() | {"http": free_port_range(1)}
    cert, key = authority.issue("server")
    config = folder / "riverbus.toml"
    config.write_text(f'[admin.tls]\ncert = "{cert}"\nkey = "{key}"\nca = "{authority.ca}"\n')
    tls = authority.client(authority.issue("probe"))
    with serving(folder / "data", "--config", str(config), ports=ports, tls=tls):
        yield Address("127.0.0.1", ports["resp"]), Address("127.0.0.1", ports["admin"])


def test_a_command_shows_its_certificate(authority: Authority, places: tuple[Address, Address]) -> None:
    cert, key = authority.issue("operator")
    files = ["--tls-ca", str(authority.ca), "--tls-cert", str(cert)]
    found = riverbus("status", "--admin", str(places[1]), *files, "--tls-key", str(key), "--json")
    assert b'"state":"running"' in found.stdout
    assert b"has no private key" in riverbus("status", "--admin", str(places[1]), *files, code=2).stderr
    assert b"--tls-key must come with" in riverbus("status", "--tls-key", str(key), code=2).stderr


def test_a_command_says_what_it_lacks(authority: Authority, places: tuple[Address, Address]) -> None:
    clients, admin = places
    stranger = Authority(authority.folder / "other", "other")
    for place, ca, reason in (
        (admin, None, "if it uses admin.tls, give --tls-ca"),
        (admin, authority.ca, "if it uses admin.tls.ca, it wants a certificate"),
        (admin, stranger.ca, "its certificate is refused"),
        (clients, authority.ca, "it does not speak TLS"),
        (clients, None, "does not speak HTTP"),
    ):
        with pytest.raises(OSError, match=reason):
            ask(place, "/livez", tls=TlsFiles(ca, None, None).context())


@pytest.mark.usefixtures("places")
def test_the_health_check_of_the_image_needs_no_certificate(folder: Path) -> None:
    _, *arguments = image.health_check()
    subprocess.run([sys.executable, *arguments], cwd=folder, env={"RIVERBUS_NODE_DATA": "data"}, check=True)
