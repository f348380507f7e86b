"""Which tokens and keys of an identity provider count, and which rights its claims give."""

from __future__ import annotations

import json
from itertools import product

import jwt
import pytest
from jwt.utils import base64url_encode
from msgspec.structs import replace

from riverbus.core.access import templates
from riverbus.core.access.jwks import KeySet
from riverbus.core.access.revocations import Revocations
from riverbus.core.access.tokens import Grant, Tokens
from riverbus.messages.pusher import CHANNEL_NAME, App
from riverbus.messages.tokens import Rights, issue
from tests.core.access.signers import PROVIDER, Signer, jwks
from tests.kit.jwt_keys import hmac_key

NOW = 1_800_000_000
APP = App(id="1", key="key", secret="s" * 32, prefix=b"1:", provider=PROVIDER)
RSA, EC, ED = Signer("rsa", "RS256"), Signer("ec"), Signer("ed", "EdDSA")
KEYS = KeySet(jwks(RSA, EC, ED))


def check(token: str, keys: KeySet = KEYS, app: App = APP, is_in_url: bool = False):
    return Tokens(Revocations, lambda _: keys).check(app, token, NOW, is_in_url)


def with_header(header: bytes) -> str:
    return f"{base64url_encode(header).decode()}.{RSA.token(NOW).partition('.')[2]}"


GOOD = {
    "a list of audiences": RSA.token(NOW, {"typ": "at+jwt"}, aud=["other", "bus"], exp=NOW + 86_400),
    "client_id": RSA.token(NOW, aud=None, client_id="bus"),
    "azp": RSA.token(NOW, aud=None, azp="bus", nbf=NOW - 10, exp=NOW + 60),
    "no kid": EC.token(NOW, {"kid": None}),
    "rights of its own": ED.token(NOW, rights={"read": ["*"], "admin": True}, info=5),
    "the app's secret": issue(APP.secret, Rights(read=("runs/ann/*",)), "ann", None, NOW, 60),
}
FORGER = Signer("ec")
BAD = [
    ("tokens.issuer", EC.token(NOW, iss=PROVIDER.issuer.rstrip("/"))),
    ("tokens.issuer", EC.token(NOW, iss=None)),
    ("tokens.audience", EC.token(NOW, aud="other", azp="bus", client_id="bus")),
    ("tokens.audience", EC.token(NOW, aud=None)),
    ("tokens.audience", EC.token(NOW, aud={"bus": 1})),
    ("no sub", EC.token(NOW, sub=None)),
    ("sub must be", EC.token(NOW, sub=["ann", "bob"])),
    ("iat must be", EC.token(NOW, iat=None)),
    ("at most 86400", EC.token(NOW, exp=NOW + 86_401)),
    ("expired", EC.token(NOW - 3600)),
    ("nbf", EC.token(NOW, nbf=NOW + 60)),
    ("JSON objects", EC.token(NOW, exp=float("nan"))),
    ("JSON objects", with_header(b'{"a":' + b"[" * 5000)),
    ("JSON objects", "a.b.c"),
    ("key that it names", FORGER.token(NOW, {"jwk": FORGER.jwk})),
    ("key that it names", EC.token(NOW, {"kid": "rsa"})),
    *[("key that it names", each.token(NOW).rpartition(".")[0] + ".") for each in (RSA, EC, ED)],
    ("no key of", EC.token(NOW, {"kid": "other"})),
    ("nor by its provider", with_header(b'{"alg":"none"}')),
    ("nor by its provider", with_header(b'{"alg":[]}')),
    ("nor by its provider", jwt.encode({"iss": PROVIDER.issuer}, hmac_key(RSA.jwk["n"]), headers={"kid": "rsa"})),
    ("no crit", with_header(b'{"alg":"RS256","crit":["x"]}')),
    ("a kid of", with_header(b'{"alg":"RS256","kid":[1]}')),
]


@pytest.mark.parametrize("case", GOOD)
def test_a_good_token_reads_only_its_users_streams(case) -> None:
    grant = check(GOOD[case])
    assert (grant.user, grant.may_read("runs/ann/7"), grant.may_read("runs/bob/7")) == ("ann", True, False)


@pytest.mark.parametrize(("cause", "token"), BAD, ids=[cause for cause, _ in BAD])
def test_a_bad_token_is_refused_with_its_cause_and_advice(cause, token) -> None:
    assert cause in check(token)
    assert check(token).cause.advice


def test_only_strong_keys_for_signatures_are_used() -> None:
    changes = [{"use": "enc"}, {"alg": "RSA-OAEP"}, {"alg": "ES256"}, {"alg": []}, {"key_ops": ["encrypt"]}]
    changes += [{"n": 5}, {"n": ""}, {"e": "AQAAAAAB"}, {"kty": "oct", "k": "c2VjcmV0"}]
    useless = [RSA.jwk | change for change in changes]
    useless += [None, EC.jwk | {"x": EC.jwk["y"]}, ED.jwk | {"x": "ü"}, Signer("weak", "RS256", 1024)]
    assert KeySet(jwks(*useless)).keys == {}
    keys = KeySet(jwks(*useless, RSA.jwk | {"kid": None, "x5c": ["MIIC"], "use": "sig"}, ED.jwk | {"alg": "Ed25519"}))
    assert [check(each.token(NOW), keys).user for each in (RSA, ED)] == ["ann", "ann"]
    with pytest.raises(ValueError, match="at most 32 keys"):
        KeySet(jwks(*[EC.jwk | {"kid": str(number)} for number in range(33)]))


def test_a_verdict_holds_only_for_its_settings_and_keys() -> None:
    tokens = Tokens(Revocations, {PROVIDER.jwks: KEYS, "/other": KeySet(jwks(FORGER))}.get)
    token = EC.token(NOW)
    grant = tokens.check(APP, token, NOW)
    assert tokens.check(APP, token, NOW) is grant
    for change in ({"jwks": "/other"}, {"audiences": ("other",)}):
        app = replace(APP, provider=replace(PROVIDER, **change))
        assert not isinstance(tokens.check(app, token, NOW), Grant)
        assert "has changed" in tokens.lapse(app, grant, NOW)


def test_a_token_that_may_write_is_refused_in_a_url_by_the_name_of_the_setting() -> None:
    app = replace(APP, provider=replace(PROVIDER, rights=Rights(write=("teams/{team}/*",))))
    assert check(EC.token(NOW, team=1), app=app).may_write("teams/1/a")
    assert "tokens.rights.write" in check(EC.token(NOW, team=1), app=app, is_in_url=True)
    assert "100 names" in check(EC.token(NOW, team=list(range(101))), app=app)


def test_a_member_has_its_plain_id_and_only_the_chosen_claims() -> None:
    grant = check(EC.token(NOW, sub="auth0|123", email="a@example.com", profile={"name": "Zoë"}))
    assert json.loads(grant.claims.member()) == {"user_id": "auth0|123", "user_info": {"name": "Zoë"}}
    assert grant.may_subscribe("private-auth0=7C123")
    assert grant.may_read("runs/auth0|123/7")


@pytest.mark.parametrize(
    ("template", "claims", "names"),
    [
        ("o/{org}", {"org": 7}, ["o/7"]),
        ("o/{org}", {"org": ["a", 2, None, True, 1.5, "", {}, ["b"]]}, ["o/a", "o/2"]),
        ("o/{org}/*", {}, []),
        ("o/{o.id}", {"o": {"id": "x"}}, ["o/x"]),
        ("o/{o.id}", {"o": "id"}, []),
        ("o/{https://a.example/org}/*", {"https://a.example/org": "x"}, ["o/x/*"]),
        ("{a}/{b}/{a}", {"a": [1, 2], "b": "{a}"}, ["1/{a}/1", "2/{a}/2"]),
        ("{sub}", {"sub": "*"}, ["=2A"]),
    ],
)
def test_claims_fill_a_template(template, claims, names) -> None:
    rights = Rights(read=(template,))
    templates.check(rights)
    assert list(templates.rights_of(rights, claims).read) == names


def test_no_two_users_share_a_name() -> None:
    rights = Rights(read=("r/{sub}", "r/{sub}/4"), subscribe=("private-{sub}", "private-{sub}.4"))
    templates.check(rights)
    pieces = ["", "4", "/", ".", "*", "=", "2F", "2E", "ü", ","]
    users = {"".join(each) for each in product(pieces, repeat=3)} - {""}
    filled = [templates.rights_of(rights, {"sub": user}) for user in users]
    assert len({name for each in filled for name in (*each.read, *each.subscribe)}) == 4 * len(users)
    assert all(CHANNEL_NAME.fullmatch(each.subscribe[0]) and "*" not in each.read[0] for each in filled)


@pytest.mark.parametrize(
    ("rights", "cause"),
    [
        (Rights(read=("runs/{sub}*",)), "must follow {sub}"),
        (Rights(write=("{org}{sub}",)), "must follow {org}"),
        (Rights(subscribe=("private-{org}-{sub}",)), "must follow {org}"),
        (Rights(subscribe=("private-{sub}", "private-org-{org}")), "two users"),
        (Rights(read=("runs/{sub}/*",), write=("runs/teams/{team}",)), "two users"),
        (Rights(read=("runs/{sub}/*", "runs/{org}/*")), "two users"),
        (Rights(read=("runs/*/{sub}",)), "at its end"),
        (Rights(read=("runs/{sub",)), "brace"),
        (Rights(subscribe=("private-user/{sub}",)), "no channel"),
    ],
)
def test_an_unsafe_template_is_refused(rights, cause) -> None:
    with pytest.raises(ValueError, match=cause):
        templates.check(rights)
