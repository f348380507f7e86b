"""Settings admit the tokens that providers issue, and the defaults refuse them."""

from uuid import UUID

import pytest
from msgspec.structs import replace

from riverbus.core.access.jwks import KeySet
from riverbus.core.access.revocations import Revocations
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS
from riverbus.runtime.config.providers import TokensSection
from tests.core.access.signers import PROVIDER, Signer, jwks
from tests.core.access.test_provider_tokens import APP, EC, NOW, check
from tests.core.pusher.test_withdrawals import site  # noqa: F401 - a fixture

DAY_S = 86_400
GROUPS = [str(UUID(int=number)) for number in range(200)]


def app_with(read=("runs/{sub}/*", "groups/{groups}/*"), **settings):
    usual = {"jwks": PROVIDER.jwks, "issuer": PROVIDER.issuer, "audience": "bus", "rights": {"read": read}}
    return replace(APP, provider=TokensSection.model_validate(usual | settings).provider())


@pytest.mark.parametrize("algorithm", ["ES384", "ES512", "RS512", "PS256"])
def test_another_algorithm_must_be_listed(algorithm):
    signer = Signer("other", algorithm)
    at_gateway = KeySet(KeySet(jwks(EC, signer.jwk | {"alg": algorithm})).document)
    app = app_with(algorithms=algorithm)
    assert "tokens.algorithms" in check(signer.token(NOW), at_gateway)
    assert check(signer.token(NOW), at_gateway, app).user == "ann"
    assert "tokens.algorithms" in check(EC.token(NOW), at_gateway, app)


@pytest.mark.parametrize(
    ("claims", "settings"),
    [
        ({"aud": None}, {"allow_no_audience": True}),
        ({"exp": NOW + 7 * DAY_S}, {"max_lifetime": "7d"}),
        ({"groups": GROUPS}, {"max_bytes": "14KiB", "max_rights": 201}),
    ],
)
def test_a_token_needs_each_of_its_settings(claims, settings):
    token = EC.token(NOW, **claims)
    grant = check(token, app=app_with(**settings))
    assert grant.may_read("runs/ann/1")
    assert grant.may_read(f"groups/{GROUPS[-1]}/1") == ("groups" in claims)
    for left_out in settings:
        others = {name: value for name, value in settings.items() if name != left_out}
        assert isinstance(check(token, app=app_with(**others)), str)


@pytest.mark.parametrize("claims", [{"aud": "other"}, {"aud": None, "azp": "other"}, {"aud": None, "client_id": ""}])
@pytest.mark.parametrize("audience", ["bus", []])
def test_a_token_for_another_audience_stays_out(claims, audience):
    assert "tokens.audience" in check(EC.token(NOW, **claims), app=app_with(allow_no_audience=True, audience=audience))


@pytest.mark.parametrize("claim", ["o", "https://example.com/org.v1"])
def test_a_template_reads_a_field_inside_a_claim(claim):
    grant = check(EC.token(NOW, **{claim: {"id": 7}}), app=app_with(read=f"orgs/{{{claim}.id}}/*"))
    assert grant.claims.rights.read == ("orgs/7/*",)


def test_keys_come_by_plain_http_only_if_that_is_allowed():
    url = "http://keycloak:8080/certs"
    assert app_with(jwks=url, allow_http=True).provider.jwks == url
    with pytest.raises(ValueError, match="allow_http"):
        app_with(jwks=url)


@pytest.mark.parametrize(
    "settings",
    [{"algorithms": "HS256"}, {"algorithms": "none"}, {"algorithms": []}, {"audience": []}, {"max_lifetime": "31d"}],
)
def test_bad_settings_are_named(settings):
    with pytest.raises(ValueError, match=next(iter(settings))):
        app_with(**settings)


def test_a_backdated_token_is_judged_by_the_time_of_its_issue():
    table, ban_s = Revocations(), NOW - 10
    table.merge([(APP.id, "ann", ban_s)])
    before, after = (EC.token(issued_s - 300) for issued_s in (ban_s, ban_s + 1))
    assert check(after).is_revoked(table)
    assert [check(each, app=app_with(backdated="5m")).is_revoked(table) for each in (before, after)] == [True, False]


@pytest.mark.parametrize("scope", ["", EVERYTHING, "private-team"])
def test_a_long_token_stays_revoked_until_it_expires(site, scope):  # noqa: F811
    app, now_s = app_with(max_lifetime="30d"), site.now_s
    grant = check(EC.token(NOW), app=app)
    old, new = (replace(grant, claims=replace(grant.claims, iat=at, exp=at + 30 * DAY_S)) for at in (now_s, now_s + 5))
    if scope:
        assert site.take(scope, app=app) is None
    else:
        withdraw(site.core.pusher, app, "ann", ONLY_TOKENS, 0, lambda _: None)
        site.home.advance(1.0)
    table = site.core.view.revocations
    assert table.expire(now_s + 30 * DAY_S, 10) == 1
    assert [each.is_revoked(table, [scope]) for each in (old, new)] == [True, False]
    assert table.expire(now_s + 31 * DAY_S, 10) == 1
