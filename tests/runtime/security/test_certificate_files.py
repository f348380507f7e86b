"""What is wrong with a certificate's files is said in words, and nobody is asked for a passphrase."""

from __future__ import annotations

import re
import ssl
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat
from structlog.testing import capture_logs

from riverbus import certificates
from riverbus.client.address import parse_url
from riverbus.runtime.config.users import Tls
from riverbus.runtime.provision.authority import key_pem, read_key
from riverbus.runtime.security.tls import Certificates
from tests.runtime.certificates import Authority


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The pair good.pem and good.key, and keys that don't fit."""
    folder = tmp_path_factory.mktemp("files")
    authority = Authority(folder)
    authority.issue("good")
    authority.issue("other")
    locked = read_key(folder / "good.key").private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"x")
    )
    (folder / "encrypted.key").write_bytes(locked)
    (folder / "ed25519.key").write_bytes(key_pem(Ed25519PrivateKey.generate()))
    (folder / "both.pem").write_bytes((folder / "good.pem").read_bytes() + (folder / "good.key").read_bytes())
    (folder / "text").write_text("neither a certificate nor a key")
    return folder


@pytest.mark.parametrize(
    ("cert", "key", "ca", "reason"),
    [
        ("good.pem", "encrypted.key", None, "encrypted.key is encrypted: the key is needed without a passphrase"),
        ("good.pem", "other.key", None, "other.key is not the key of the first certificate in good.pem"),
        ("good.pem", "ed25519.key", None, "ed25519.key is not the key of the first certificate in good.pem"),
        ("good.key", "good.pem", None, "good.key has no certificate in PEM format, but a private key: are the two"),
        ("good.pem", "text", None, "text has no private key in PEM format"),
        ("good.pem", None, None, "good.pem has no private key in PEM format"),
        ("none.pem", "good.key", None, "none.pem: No such file or directory"),
        ("good.pem", "none.key", None, "none.key: No such file or directory"),
        ("good.pem", "good.key", "text", "text: it has no certificate in PEM format"),
        ("good.pem", "good.key", "none.pem", "none.pem: No such file or directory"),
    ],
)
def test_a_wrong_file_is_named_with_its_mistake(
    files: Path, monkeypatch: pytest.MonkeyPatch, cert: str, key: str | None, ca: str | None, reason: str
) -> None:
    monkeypatch.chdir(files)
    with pytest.raises(ValueError, match=f"^{re.escape(reason)}"):
        certificates.load(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), cert, key, ca)


def test_one_file_may_have_the_certificate_and_the_key(files: Path) -> None:
    certificates.load(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files / "both.pem")


def test_a_node_keeps_its_certificate_when_the_new_key_is_encrypted(files: Path, tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.write_bytes((files / "good.key").read_bytes())
    used = Certificates("admin.tls", Tls(cert=files / "good.pem", key=key))
    before = used.context
    key.write_bytes((files / "encrypted.key").read_bytes())
    with capture_logs() as logs:
        assert not used.poll()
    assert used.context is before
    assert str(logs[0]["error"]).startswith(f"admin.tls: {key} is encrypted")


def test_a_client_with_an_encrypted_key_is_told_so(files: Path) -> None:
    with pytest.raises(ValueError, match=r"encrypted\.key is encrypted"):
        parse_url(f"rediss://h?ssl_certfile={files / 'good.pem'}&ssl_keyfile={files / 'encrypted.key'}")
