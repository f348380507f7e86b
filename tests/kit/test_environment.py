"""A run does not depend on the user's variables."""

import os

import pytest
from hypothesis import given, strategies

from tests.kit.environment import keep_proxy_for_installers


def test_only_installers_keep_the_proxy():
    environment = {"http_proxy": "http://a", "HTTPS_PROXY": "http://b", "PIP_PROXY": "http://c"}
    keep_proxy_for_installers(environment)
    assert environment == {
        "PIP_PROXY": "http://c",
        "CARGO_HTTP_PROXY": "http://b",
        "npm_config_https_proxy": "http://b",
    }


def test_a_proxy_for_plain_http_is_not_used_for_registries():
    environment = {"http_proxy": "http://a"}
    keep_proxy_for_installers(environment)
    assert environment == {}


@pytest.mark.skipif("TEST_SEED" in os.environ, reason="this run asks for other examples")
def test_hypothesis_draws_the_same_examples_each_time():
    runs = []

    @given(strategies.integers())
    def draw(number):
        runs[-1].append(number)

    for _ in range(2):
        runs.append([])
        draw()
    assert runs[0] == runs[1]
