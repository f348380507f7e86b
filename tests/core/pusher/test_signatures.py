"""Signatures as Pusher's documentation has them, and what is not believed."""

from __future__ import annotations

import pytest

from riverbus.core.pusher.signatures import is_signed_body, request_refusal, sign, signer_of
from riverbus.messages.pusher import App

SECRET = "7ad3773142a6692b25b8"
APP = App(id="3", key="278d425bdf160c739803", secret=SECRET, old_secret="the one before", prefix=b"3:")
NOW_S = 1_353_088_179
BODY = b'{"name":"foo","channels":["project-3"],"data":"{\\"some\\":\\"data\\"}"}'
QUERY = {
    "auth_key": APP.key,
    "auth_timestamp": f"{NOW_S}",
    "auth_version": "1.0",
    "body_md5": "ec365a775a4cd0599faeb73354201b6f",
    "auth_signature": "da454824c97ba181a32ccc17a72625ba02771f50b50e1e7430e47a1f3f457e6c",
}


def refusal(now_s: float = NOW_S, method: str = "POST", path: str = "/apps/3/events", **changed: str) -> str | None:
    return request_refusal(APP, method, [path], {**QUERY, **changed}, now_s)


def test_a_page_is_let_in_by_the_signature_of_the_documentation() -> None:
    auth = f"{APP.key}:58df8b0c36d6982b82c3ecf6b4662e34fe8c25bba48f5369f135bf843651c3a4"
    assert signer_of(APP, auth, "1234.1234:private-foobar")
    assert not signer_of(APP, auth, "1234.1235:private-foobar")
    assert not signer_of(APP, auth.replace(APP.key, "another"), "1234.1234:private-foobar")
    assert not signer_of(APP, "", "1234.1234:private-foobar")
    assert not signer_of(APP, f"{APP.key}:é", "1234.1234:private-foobar")


def test_the_old_secret_holds_while_it_is_being_changed() -> None:
    assert signer_of(APP, f"{APP.key}:{sign('the one before', 'text')}", "text")


def test_the_request_of_the_documentation_is_believed() -> None:
    assert refusal() is None
    assert is_signed_body(QUERY, BODY)


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"method": "GET"}, "auth_signature"),
        ({"path": "/apps/3/batch_events"}, "auth_signature"),
        ({"info": "user_count"}, "auth_signature"),
        ({"body_md5": "0"}, "auth_signature"),
        ({"auth_signature": ""}, "auth_signature"),
        ({"auth_key": "another"}, "auth_key"),
        ({"auth_timestamp": "soon"}, "auth_timestamp"),
        ({"auth_timestamp": "9" * 5000}, "auth_timestamp"),
        ({"now_s": NOW_S + 601}, "auth_timestamp"),
        ({"now_s": NOW_S - 601}, "auth_timestamp"),
    ],
)
def test_a_request_that_was_changed_or_is_old_is_not(changed: dict[str, str], reason: str) -> None:
    assert str(refusal(**changed)).startswith(reason)


def test_a_body_needs_its_digest() -> None:
    assert not is_signed_body(QUERY, BODY + b" ")
    assert not is_signed_body({}, BODY)
    assert is_signed_body({}, b"")
    assert not is_signed_body(QUERY, b"")
