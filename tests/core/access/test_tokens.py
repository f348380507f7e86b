"""What a token grants, and why one is refused. The bad ones are built by hand, as no library would make them."""

from __future__ import annotations

import hmac
import json
import subprocess
import sys
from base64 import urlsafe_b64encode

import jwt
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.access import tokens as module
from riverbus.core.access.revocations import Revocations
from riverbus.core.access.tokens import Grant, Tokens
from riverbus.messages.pusher import App
from riverbus.messages.tokens import Rights, issue
from riverbus.runtime.config.apps import BUILT_IN
from tests.kit.jwt_keys import hmac_key

APP = App(id="1", key="key", secret="s" * 32, prefix=b"1:")
NOW = 1_800_000_000
CLAIMS = {"iat": NOW, "exp": NOW + 60, "sub": "42", "rights": {"read": ["runs/42/*"]}}
TIMES = f'"iat":{NOW},"exp":{NOW + 60}'.encode()


def base64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def signed(text: str, secret: str = APP.secret, digest: str = "sha256") -> str:
    return f"{text}.{base64(hmac.digest(secret.encode(), text.encode(), digest))}"


def raw(payload: bytes = json.dumps(CLAIMS).encode(), header: bytes = b'{"alg":"HS256"}', **how: str) -> str:
    return signed(f"{base64(header)}.{base64(payload)}", **how)


def token(**changes: object) -> str:
    """A claim that is `...` is left out."""
    return raw(json.dumps({name: value for name, value in (CLAIMS | changes).items() if value is not ...}).encode())


def check(text: str, app: App = APP, now_s: float = NOW) -> Grant | str:
    return Tokens(Revocations).check(app, text, now_s)


GOOD = token()
BAD = {
    "empty": ("", "must be a JWT"),
    "two parts": (GOOD.rpartition(".")[0], "must be a JWT"),
    "four parts": (signed(GOOD), "must be a JWT"),
    "padding": (GOOD + "=", "must be a JWT"),
    "a line break at the end": (GOOD + "\n", "must be a JWT"),
    "not ASCII": ("é" + GOOD, "must be a JWT"),
    "half a character": ("\ud800" + GOOD, "must be a JWT"),
    "a subscription's signed text": (signed("1.2:private-" + GOOD.rpartition(".")[0]), "must be a JWT"),
    "a request's signed text": (signed("POST\n" + GOOD.rpartition(".")[0]), "must be a JWT"),
    "too long": (token(more="x" * limits.TOKEN_BYTES_MAX), "8192 bytes"),
    "another app's": (raw(secret="t" * 32), "not signed"),
    "signed with the key": (raw(secret=APP.key), "not signed"),
    "signed with the unset old secret": (raw(secret=""), "not signed"),
    "unsigned": (raw(header=b'{"alg":"none"}').rpartition(".")[0] + ".", "not signed"),
    "HS512": (raw(header=b'{"alg":"HS512"}', digest="sha512"), "not signed"),
    "its own key": (raw(header=b'{"alg":"HS256","jwk":{"kty":"oct","k":"dA"}}', secret="t"), "not signed"),
    "alg none": (raw(header=b'{"alg":"none"}'), "header"),
    "alg RS256": (raw(header=b'{"alg":"RS256"}'), "header"),
    "alg a list": (raw(header=b'{"alg":["HS256"]}'), "header"),
    "no alg": (raw(header=b"{}"), "header"),
    "crit": (raw(header=b'{"alg":"HS256","crit":["b64"],"b64":true}'), "crit"),
    "unknown crit": (raw(header=b'{"alg":"HS256","crit":["x"],"x":1}'), "crit"),
    "b64": (raw(header=b'{"alg":"HS256","b64":false}'), "header"),
    "header no object": (raw(header=b"[]"), "header"),
    "header not UTF-8": (raw(header=b'{"alg":"\xff"}'), "header"),
    "deep header": (raw(header=b"[" * 5000), "header"),
    "claims no object": (raw(b"[]"), "claims"),
    "claims no JSON": (raw(b"{"), "claims"),
    "info not UTF-8": (raw(b'{%b,"info":"\xff"}' % TIMES), "claims"),
    # Python 3.11 runs out of recursion. Newer ones reach the end, where a bracket is missing.
    "deep info": (raw(b'{%b,"info":%b}' % (TIMES, b"[" * 2500 + b"]" * 2499)), "claims|info"),
    "exp NaN": (token(exp=float("nan")), "claims"),
    "exp infinite": (raw(b'{"iat":1,"exp":1e999}'), "exp must be"),
    **{f"no {claim}": (token(**{claim: ...}), f"{claim} must be") for claim in ("iat", "exp")},
    **{
        f"{claim} {value!r:.9}": (token(**{claim: value}), f"{claim} must be a number")
        for claim in ("iat", "exp", "nbf")
        for value in (str(NOW), None, True, [], -1, 10**30, NOW * 1000)
        if (claim, value) != ("nbf", None)
    },
    "expired": (token(iat=NOW - 60, exp=NOW), "expired"),
    "exp before iat": (token(iat=NOW + 20, exp=NOW + 10), "exp must be after"),
    "over a day": (token(exp=NOW + limits.TOKEN_TTL_S_MAX + 1), "exp must be after"),
    "iat ahead": (token(iat=NOW + 31), "iat is more"),
    "nbf ahead": (token(nbf=NOW + 31), "nbf is more"),
    **{f"sub {value!r:.9}": (token(sub=value), "sub must") for value in ("", "x" * 129, "a\nb", 1.5, True, {})},
    "large info": (token(info="x" * limits.TOKEN_BYTES_MAX), "8192 bytes"),
    "rights a list": (token(rights=["*"]), "rights must be"),
    "a misspelt right": (token(rights={"reed": ["*"]}), "rights must be"),
    "a right as a string": (token(rights={"read": "a*"}), "rights.read must be"),
    "a right as a number": (token(rights={"subscribe": [1]}), "rights.subscribe must be"),
    "a right that is null": (token(rights={"read": [None], "write": None}), "rights.read must be"),
    "an empty right": (token(rights={"write": [""]}), "rights must be a name"),
    "a glob": (token(rights={"read": ["runs/*/7"]}), "rights must be a name"),
    "too many rights": (token(rights={"read": ["a"] * 50, "write": ["a"] * 51}), "100 names"),
}


@pytest.mark.parametrize(("text", "cause"), BAD.values(), ids=BAD)
def test_a_bad_token_is_refused_with_its_cause_and_is_not_quoted(text: str, cause: str) -> None:
    reason = check(text)
    assert isinstance(reason, str)
    assert any(each in reason for each in cause.split("|"))
    assert not any(part in reason for part in text.split(".") if len(part) > 3)


@pytest.mark.parametrize(
    "text",
    [
        token(iat=NOW + 30, nbf=NOW + 30),
        token(exp=NOW + limits.TOKEN_TTL_S_MAX),
        token(iat=NOW - 0.5, exp=NOW + 0.5),
        token(sub=42, aud="x", jti=[]),
        token(sub="ü" * 128, info="\ud83d"),
        token(sub=..., rights=...),
        token(rights={"read": ["a"] * 100}),
        raw(header=b'{"alg":"HS256","kid":"1","typ":"at+jwt"}'),
        jwt.encode(CLAIMS, hmac_key(APP.secret)),
    ],
    ids=lambda _: "",
)
def test_a_token_within_the_limits_is_accepted(text: str) -> None:
    assert isinstance(check(text), Grant)


def test_a_right_is_a_name_or_a_prefix_and_implies_no_other() -> None:
    grant = check(token(rights={"read": ["runs/4/*", "a?[b]"], "write": ["w"], "subscribe": ["*"]}))
    names = ["runs/4/", "runs/4/2/x", "a?[b]", "runs/4", "runs/42/1", "axb", "a?[b]c", "w", "*"]
    assert list(filter(grant.may_read, names)) == names[:3]
    assert list(filter(grant.may_write, names)) == ["w"]
    assert all(map(grant.may_subscribe, names))
    assert (grant.can_write, check(GOOD).can_write) == (True, False)
    assert APP.secret not in repr(grant)


@pytest.mark.full
@given(st.integers(0, len(GOOD)), st.integers(0, 3), st.text("AQgw09-_.=: \n\0é", max_size=3) | st.text(max_size=2))
def test_no_mutation_of_a_token_grants_anything(at: int, dropped: int, added: str) -> None:
    tokens, mutated = Tokens(Revocations), GOOD[:at] + added + GOOD[at + dropped :]
    assert isinstance(tokens.check(APP, GOOD, NOW), Grant)
    assert isinstance(tokens.check(APP, mutated, NOW), Grant) == (mutated == GOOD)


def test_no_other_last_character_spells_the_same_signature() -> None:
    assert [last for last in map(chr, range(128)) if isinstance(check(GOOD[:-1] + last), Grant)] == [GOOD[-1]]


def test_a_cached_token_is_judged_by_the_present_time_secrets_and_revocations() -> None:
    table = Revocations()
    tokens = Tokens(lambda: table)
    grant = tokens.check(APP, GOOD, NOW)
    rotated = replace(APP, secret="t" * 32, old_secret=APP.secret)
    assert tokens.check(rotated, GOOD, NOW + 59.9) is grant
    assert "expired" in tokens.check(APP, GOOD, NOW + 60)
    assert "not signed" in tokens.check(replace(rotated, old_secret=""), GOOD, NOW)
    for app in (None, replace(rotated, old_secret=""), replace(APP, id="2")):
        assert "secret" in tokens.lapse(app, grant, NOW)
    table.merge([("2", "42", NOW), ("1", "4", NOW), ("1", "42", NOW - 1)])
    assert tokens.check(APP, GOOD, NOW) is grant
    table.merge([("1", "42", NOW)])
    for text in (GOOD, token(sub=42), token(iat=NOW + 0.9)):
        assert "revoked" in tokens.check(APP, text, NOW)
    assert isinstance(tokens.check(APP, token(iat=NOW + 1), NOW), Grant)


def test_only_the_built_in_app_may_have_a_short_secret() -> None:
    assert isinstance(check(raw(secret=BUILT_IN.secret), BUILT_IN), Grant)
    assert "32 bytes" in check(raw(secret="s" * 31), replace(APP, secret="s" * 31))
    assert "32 bytes" in check(raw(secret="old"), replace(APP, old_secret="old"))


def test_tokens_in_a_loop_are_parsed_once_at_most_and_the_cache_is_bounded(monkeypatch) -> None:
    parsed, read = [], module._read
    monkeypatch.setattr(module, "_read", lambda *key: parsed.append(key) or read(*key))
    monkeypatch.setattr(limits, "TOKEN_CACHE_BYTES", 20_000)
    tokens = Tokens(Revocations)
    for number in range(50):
        for text in (raw(secret=str(number)), token(exp=None), GOOD):
            tokens.check(APP, text, NOW)
    assert len(parsed) == 2
    for number in range(50):
        assert tokens.check(APP, token(sub=number), NOW).user == str(number)
    assert 15_000 < tokens.held_bytes <= 20_000
    assert len(tokens._known) < 20


def test_a_library_reads_what_a_backend_issues() -> None:
    text = issue(APP.secret, Rights(read=("a",)), "42", {"name": "Zoë"}, NOW + 0.7, 60)
    claims = jwt.decode(text, hmac_key(APP.secret), ["HS256"], options={"verify_iat": False, "verify_exp": False})
    assert claims == CLAIMS | {"info": {"name": "Zoë"}, "rights": {"read": ["a"]}}
    assert (type(claims["iat"]), type(claims["exp"])) == (int, int)


@pytest.mark.full
def test_neither_a_node_nor_a_command_loads_the_library_at_its_start() -> None:
    program = "import sys, riverbus.cli.main, riverbus.runtime.node, riverbus.runtime.pusher.server; "
    subprocess.run([sys.executable, "-c", program + "sys.exit('jwt' in sys.modules)"], check=True, timeout=60)


@pytest.mark.parametrize("claim", ["nbf", "sub", "info", "rights", "aud"])
def test_an_optional_claim_that_is_null_is_not_given(claim: str) -> None:
    assert check(token(**{claim: None})).claims == check(token(**{claim: ...})).claims


def test_rights_that_are_null_grant_nothing_and_the_info_keeps_its_bytes() -> None:
    info = b'{"a": null, "b": 1.10}'
    grant = check(raw(b'{%b,"info":%b,"rights":{"read":["a"],"write":null,"subscribe":null}}' % (TIMES, info)))
    assert grant.claims.rights == Rights(read=("a",))
    assert bytes(grant.claims.info) == info


@pytest.mark.parametrize(
    "form", ["-----BEGIN PUBLIC KEY-----\n%s\n-----END PUBLIC KEY-----", "ssh-ed25519 %s", '{"kty":"RSA","n":"%s"}']
)
def test_a_public_key_is_no_secret(form: str) -> None:
    secret = form % ("A" * 32)
    assert "public key" in check(raw(secret=secret), App(id="1", key="key", secret=secret, prefix=b"1:"))
