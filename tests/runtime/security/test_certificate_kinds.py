"""The ports of clients take the keys and certificates that OpenSSL takes, and no others. Its command makes them."""

from __future__ import annotations

import asyncio
import socket
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from structlog.testing import capture_logs

from riverbus.certificates import client_context
from riverbus.runtime.clients.server import TLS_FAILED
from riverbus.runtime.config.users import ClientTls
from riverbus.runtime.security import signatures
from riverbus.runtime.security.tls import Certificates
from tests.kit.deadlines import deadline
from tests.kit.processes import riverbus
from tests.runtime.clients.serving import serving
from tests.runtime.security.test_tls import is_let_in, reasons

pytestmark = [pytest.mark.uvloop, pytest.mark.needs("openssl")]

TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
P256 = "ecparam -genkey -name prime256v1"
CA = "basicConstraints=critical,CA:TRUE"
Pair = tuple[Path, Path]


def openssl(folder: Path, arguments: str) -> None:
    subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True)


def make(folder: Path, name: str, issuer: str = "", extensions: str = "", key: str = P256) -> Pair:
    """Without an issuer it is self-signed. Without extensions, OpenSSL before 3.2 makes one of X.509 version 1."""
    command, _, options = key.partition(" ")
    openssl(folder, f"{command} -out {name}.key {options}")
    openssl(folder, f"req -new -key {name}.key -subj /CN={name} -out {name}.csr")
    (folder / "extensions").write_text(extensions)
    signer = f"-CA {issuer}.pem -CAkey {issuer}.key -CAcreateserial" if issuer else f"-signkey {name}.key"
    more = "-extfile extensions" if extensions else ""
    openssl(folder, f"x509 -req -in {name}.csr {signer} -days 2 {more} -out {name}.pem")
    return folder / f"{name}.pem", folder / f"{name}.key"


def client_of(ca: Path, own: Pair | None = None, version: ssl.TLSVersion = TLS13) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.maximum_version = False, version
    context.load_verify_locations(ca)
    if own is not None:
        context.load_cert_chain(*own)
    return context


@pytest.mark.parametrize(
    "key",
    [
        P256,
        "ecparam -genkey -name secp384r1",
        "ecparam -genkey -name secp521r1",
        "genrsa 2048",
        "genrsa -3 2048",  # an exponent that ring refuses
        "genpkey -algorithm ed25519",
        "genpkey -algorithm rsa-pss",
        "genpkey -algorithm rsa-pss -pkeyopt rsa_pss_keygen_md:sha384 -pkeyopt rsa_pss_keygen_mgf1_md:sha384",
    ],
)
async def test_a_self_signed_certificate_serves_as_server_as_client_and_as_both(tmp_path: Path, key: str) -> None:
    own = make(tmp_path, "all", extensions=CA, key=key)
    usual = make(tmp_path, "usual", extensions=CA)
    for server, client in ((own, None), (usual, own), (own, own)):
        tls = ClientTls(cert=server[0], key=server[1], ca=client and client[0])
        async with serving(tls=Certificates("tls", tls)) as front:
            for version in (TLS12, TLS13):
                assert await is_let_in(front, client_of(server[0], client, version)), (server, client, version)


async def test_suites_without_forward_secrecy_are_refused_and_the_log_says_why(tmp_path: Path) -> None:
    cert, key = make(tmp_path, "all", extensions=CA, key="genrsa 2048")
    client = client_of(cert, version=TLS12)
    client.set_ciphers("kRSA:eNULL:aNULL:@SECLEVEL=0")
    async with serving(tls=Certificates("tls", ClientTls(cert=cert, key=key))) as front:
        with capture_logs() as logs:
            assert not await is_let_in(front, client)
            await front.until(lambda: front.node.registry.counters.dropped[TLS_FAILED] == 1)
        assert reasons(logs) == ["no shared cipher: TLS 1.2 needs a suite with ECDHE that fits the certificate's key"]


def test_config_check_refuses_a_key_with_which_the_node_would_not_start(tmp_path: Path) -> None:
    cert, key = make(tmp_path, "rare", key="ecparam -genkey -name secp256k1")
    file = tmp_path / "riverbus.toml"
    file.write_text(f'[tls]\ncert = "{cert}"\nkey = "{key}"\n')
    assert (
        b"can't use this kind of certificate or key" in riverbus("config", "check", str(file), "--json", code=2).stdout
    )


async def test_our_clients_trust_a_named_ca_without_a_key_usage_on_every_python(tmp_path: Path) -> None:
    root = make(tmp_path, "root", extensions=CA)
    cert, key = make(tmp_path, "server", "root", "subjectAltName=IP:127.0.0.1")
    other = make(tmp_path, "other", extensions=CA)
    async with serving(tls=Certificates("tls", ClientTls(cert=cert, key=key))) as front:
        assert await is_let_in(front, client_context(root[0]))
        assert not await is_let_in(front, client_context(other[0]))


@pytest.mark.parametrize("version", [TLS12, TLS13])
async def test_certificates_without_extensions_are_taken_and_a_lone_one_is_completed(
    tmp_path: Path, version: ssl.TLSVersion
) -> None:
    root, middle = make(tmp_path, "root", extensions=CA), make(tmp_path, "middle", "root", CA)
    server, client = make(tmp_path, "server", "middle"), make(tmp_path, "client", "middle")
    both = tmp_path / "both.pem"
    both.write_bytes(root[0].read_bytes() + middle[0].read_bytes())
    async with serving(tls=Certificates("tls", ClientTls(cert=server[0], key=server[1], ca=both))) as front:
        assert await is_let_in(front, client_of(root[0], client, version))


@pytest.mark.parametrize("version", [TLS12, TLS13])
@pytest.mark.parametrize(
    ("issuer", "extensions", "reason"),
    [
        ("", CA, "signed certificate"),
        ("root", "extendedKeyUsage=serverAuth", "certificate purpose"),
        ("server", "extendedKeyUsage=clientAuth", "CA certificate"),
    ],
)
async def test_what_openssl_refuses_is_refused_in_its_words(
    tmp_path: Path, version: ssl.TLSVersion, issuer: str, extensions: str, reason: str
) -> None:
    root = make(tmp_path, "root", extensions=CA)
    server = make(tmp_path, "server", "root", "basicConstraints=CA:FALSE")
    client = make(tmp_path, "client", issuer, extensions)
    if issuer == "server":
        client[0].write_bytes(client[0].read_bytes() + server[0].read_bytes())
    async with serving(tls=Certificates("tls", ClientTls(cert=server[0], key=server[1], ca=root[0]))) as front:
        with capture_logs() as logs:
            assert not await is_let_in(front, client_of(root[0], client, version))
            await front.until(lambda: front.node.registry.counters.dropped[TLS_FAILED] == 1)
        [said] = map(str, reasons(list(map(dict, logs))))
        assert said.startswith("its certificate is refused: ")
        assert reason in said


async def test_a_client_whose_signature_is_not_of_its_certificate_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """OpenSSL's client insists on the right key, so the server is made to see another certificate."""
    own, verify = make(tmp_path, "all", extensions=CA), signatures.verify
    other = x509.load_pem_x509_certificate(make(tmp_path, "other")[0].read_bytes()).public_bytes(Encoding.DER)
    monkeypatch.setattr(signatures, "verify", lambda _, *rest: verify(other, *rest))
    async with serving(tls=Certificates("tls", ClientTls(cert=own[0], key=own[1], ca=own[0]))) as front:
        with capture_logs() as logs:
            assert not await is_let_in(front, client_of(own[0], own, TLS13))
            await front.until(lambda: front.node.registry.counters.dropped[TLS_FAILED] == 1)
        assert reasons(list(map(dict, logs))) == [
            "its certificate is refused: bad signature: the client must sign with its certificate's key"
        ]


async def test_a_client_that_does_not_trust_the_server_is_logged_with_its_alert(tmp_path: Path) -> None:
    own, other = make(tmp_path, "all", extensions=CA), make(tmp_path, "other", extensions=CA)
    async with serving(tls=Certificates("tls", ClientTls(cert=own[0], key=own[1]))) as front:
        with capture_logs() as logs:
            assert not await asyncio.to_thread(shakes_hands, front.address, client_of(other[0]))
            await front.until(lambda: front.node.registry.counters.dropped[TLS_FAILED] == 1)
        assert reasons(list(map(dict, logs))) == ["tlsv1 alert unknown ca"]


def shakes_hands(address: tuple[str, int], context: ssl.SSLContext) -> bool:
    """Unlike asyncio's client, it sends its alert."""
    with (
        suppress(ssl.SSLError),
        socket.create_connection(address, timeout=deadline(20)) as plain,
        context.wrap_socket(plain),
    ):
        return True
    return False
