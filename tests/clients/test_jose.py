"""Tokens of a second library, npm's jose. It also verifies one of ours."""

from __future__ import annotations

import json
import time

import pytest

from riverbus.contrib import pusher
from riverbus.core.access.revocations import Revocations
from riverbus.core.access.tokens import Tokens
from riverbus.messages.pusher import App
from tests.clients.test_applications import Application, copy_scripts, node, outcome

APP = App(id="1", key="key", secret="0123456789abcdef" * 2, prefix=b"1:")


@pytest.mark.parametrize("jose", [node("jose_tokens", APP.secret, needs="jose").case("jose")])
def test_jose_and_a_node_agree_on_tokens(jose: Application) -> None:
    copy_scripts(jose)
    ours = pusher.App(APP.key, APP.secret, prefix="1:").token("7", read=["a*"])
    made, tokens = outcome(jose._replace(command=[*jose.command, ours]), ""), Tokens(Revocations)
    assert (made["verified"]["sub"], made["verified"]["rights"]) == ("7", {"read": ["a*"]})
    for token in made["good"]:
        grant = tokens.check(APP, token, time.time())
        assert json.loads(grant.claims.member()) == {"user_id": "42", "user_info": {"name": "Zoë"}}
        assert (grant.may_read("runs/42/7"), grant.may_subscribe("presence-room.1"), grant.can_write) == (1, 1, 0)
    causes = dict.fromkeys(("none", "HS384", "ownKey"), "not signed")
    causes |= {"crit": "crit", "encrypted": "three parts", "twoDays": "exp", "later": "nbf"}
    for name, cause in causes.items():
        assert cause in tokens.check(APP, made["bad"][name], time.time())
