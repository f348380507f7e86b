"""A secret is the same for every command and setting, however it was saved."""

import io
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import jwt
import pytest
import typer
from starlette.requests import Request

from riverbus.cli.apps import _given
from riverbus.cli.config import password
from riverbus.cli.options import Login
from riverbus.cli.token import token
from riverbus.client.address import parse_url
from riverbus.core.pusher.signatures import sign, signer_of
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.config.config import load
from riverbus.runtime.config.warnings import node_warnings
from riverbus.runtime.security.accounts import read_edge_secrets, user_of
from tests.kit.jwt_keys import hmac_key

LOCAL = SimpleNamespace(is_remote=False)
SECRET = "a sécret that is long enough for tokens"
PADDED = [form.format(SECRET) for form in ("\ufeff{}\r\n", "{} \n", "\n\n\t{}\n\n", "\ufeff\n {}\xa0\u200b")]


@pytest.fixture(params=["file", "standard input"])
def saved(request, tmp_path, monkeypatch):
    def save(data):
        if request.param == "file":
            (tmp_path / "secret").write_bytes(data)
            return tmp_path / "secret"
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
        return Path("-")

    return save


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "latin-1"])
def test_a_secret_in_another_encoding_is_an_error(saved, capsys, encoding):
    with pytest.raises(typer.Exit):
        _given([], saved(f"{SECRET}\r\n".encode(encoding)), None)
    assert "save the file as UTF-8" in capsys.readouterr().err


@pytest.mark.parametrize("text", PADDED, ids=ascii)
def test_app_add_and_token_read_the_same_secret(saved, capsys, text):
    assert _given([], saved(text.encode()), None) == {"secret": SECRET}
    token.__wrapped__(LOCAL, user="ann", ttl=60, secret_file=saved(text.encode()))
    assert jwt.decode(capsys.readouterr().out.strip(), hmac_key(SECRET), ["HS256"])["sub"] == "ann"


@pytest.mark.parametrize("text", PADDED, ids=ascii)
def test_variables_and_fields_are_trimmed_like_files(monkeypatch, capsys, text):
    monkeypatch.setenv("RIVERBUS_APP_SECRET", text)
    assert _given([], None, "RIVERBUS_APP_SECRET") == _given([f"secret={text}"], None, None) == {"secret": SECRET}
    token.__wrapped__(LOCAL, user="ann", ttl=60)
    assert jwt.decode(capsys.readouterr().out.strip(), hmac_key(SECRET), ["HS256"])["sub"] == "ann"


def test_a_password_keeps_its_blanks_and_a_refusal_says_so(saved):
    target = Login(password_file=saved("\ufeff\r\n word \r\n".encode())).at("redis://localhost")
    assert parse_url(target.url).password == " word "
    assert "ends with a blank" in target.explained("WRONGPASS")


@pytest.mark.parametrize("text", PADDED, ids=ascii)
def test_an_app_accepts_its_secret_as_stated_and_trimmed(text):
    config = load(flags={"app": [{"id": "1", "key": "k", "secret": text, "old_secret": " "}]}, environ={})
    app = config.app[0].app()
    assert [bool(signer_of(app, f"{app.key}:{sign(secret, 'text')}", "text")) for secret in (text, SECRET, "")] == [
        True,
        True,
        False,
    ]
    assert "app.0.secret: begins or ends" in str(node_warnings(config, {}))


def test_a_user_accepts_its_password_with_and_without_a_line_end():
    [user] = load(flags={"user": [{"passwords": ["word \r\n", "\n"]}]}, environ={}).user
    assert set(user_of(user).hashes) == {sha256(each).hexdigest() for each in (b"word \r\n", b"word ", b"\n")}


@pytest.mark.parametrize("text", PADDED, ids=ascii)
def test_an_admin_token_matches_the_header_that_clients_send(text):
    guard = Guard(load(environ={"RIVERBUS_ADMIN_TOKEN": text}).admin.token.get_secret_value())
    sent = (SECRET.encode(), SECRET.encode("latin-1"), b"\t" + SECRET.encode(), SECRET[1:].encode(), b"")
    requests = [Request({"type": "http", "headers": [(b"authorization", b"Bearer " + each)]}) for each in sent]
    assert [guard.may_read(request) for request in requests] == [True, True, True, False, False]


def test_the_secrets_of_edges_may_be_joined_files(tmp_path):
    file = tmp_path / "secrets"
    file.touch(0o600)
    file.write_bytes("".join(PADDED).encode())
    assert read_edge_secrets(file) == (SECRET.encode(),) * len(PADDED)


def test_hashing_a_password_with_a_blank_at_its_end_warns(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"word \n")))
    password()
    assert "ends with a blank" in capsys.readouterr().err
