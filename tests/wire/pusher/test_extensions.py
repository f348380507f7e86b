"""Offers of WebSocket extensions, and the answers that RFC 7692 allows."""

from __future__ import annotations

from random import Random

import pytest
from websockets.extensions.permessage_deflate import ClientPerMessageDeflateFactory
from websockets.headers import build_extension, parse_extension

from riverbus import limits
from riverbus.wire.pusher.extensions import agree

NAME = "permessage-deflate"
AGREED = f"{NAME}; server_no_context_takeover; client_no_context_takeover"
WITH_WINDOW = f"{AGREED}; server_max_window_bits=15"
DECLINED = [
    f"{NAME}; {parameters}"
    for parameters in (
        *(f"server_max_window_bits{value}" for value in ("", "=8", "=14", "=16", "=015", "=x")),
        *(f"client_max_window_bits={value}" for value in ("7", "16", "09", "+9", "9.0")),
        "server_no_context_takeover=1",
        "client_no_context_takeover=true",
        "client_max_window_bits; client_max_window_bits=10",
        "server_no_context_takeover; server_no_context_takeover",
        "level=9",
    )
]


@pytest.mark.parametrize(
    ("offers", "answer"),
    [
        (f"{NAME}; client_max_window_bits", AGREED),  # Chromium, ws and websockets
        (NAME, AGREED),  # Firefox and Safari
        ("x-webkit-deflate-frame", ""),  # Safari before 15
        ("", ""),
        (f"{NAME};client_max_window_bits=8", AGREED),
        (f'{NAME} ;\tclient_max_window_bits = "10"', AGREED),
        (rf'{NAME}; server_max_window_bits="1\5"', WITH_WINDOW),
        (WITH_WINDOW, WITH_WINDOW),
        (f', other; a=1; b="c",, {NAME} ,', AGREED),
        (f"{NAME}, {WITH_WINDOW}", AGREED),
        (f"other; {NAME}", ""),
        (f"{NAME}, {'x' * limits.WEB_EXTENSIONS_BYTES_MAX}", ""),
    ],
)
def test_the_first_offer_that_fits_is_accepted(offers: str, answer: str) -> None:
    assert agree(offers) == answer


@pytest.mark.parametrize("offer", DECLINED)
def test_an_offer_that_is_invalid_or_cannot_be_kept_is_declined_and_the_next_one_counts(offer: str) -> None:
    assert (agree(offer), agree(f"{offer}, {NAME}")) == ("", AGREED)


@pytest.mark.parametrize("offers", [f"{NAME};", f"{NAME}=1", f"{NAME}, a b", 'a; b="', f'a; b="c, {NAME}, d"', "é"])
def test_a_malformed_header_is_an_error(offers: str) -> None:
    with pytest.raises(ValueError, match="extension"):
        agree(offers)


@pytest.mark.parametrize(
    ("user_agent", "answer"),
    [
        ("Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 Version/15.3 Safari/605.1.15", ""),
        ("Mozilla/5.0 (iPhone; CPU iPhone OS 15_0_2 like Mac OS X) AppleWebKit/605.1.15 CriOS/94.0 Safari/604.1", ""),
        ("Mozilla/5.0 (iPhone; CPU iPhone OS 15_4 like Mac OS X) AppleWebKit/605.1.15 Version/15.4 Safari/604", AGREED),
        ("Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_3) AppleWebKit/537.36 Chrome/120.0.0.0 Safari/537.36", AGREED),
    ],
)
def test_only_the_versions_of_webkit_that_keep_their_context_are_declined(user_agent: str, answer: str) -> None:
    assert agree(NAME, user_agent) == answer


def test_another_implementation_takes_the_answer_to_whatever_it_offers() -> None:
    random, windows = Random(0), [None, None, *range(9, 16), 15]  # newer versions of it refuse to offer 8
    for _ in range(300):
        offers = [
            ClientPerMessageDeflateFactory(
                random.random() < 0.5, random.random() < 0.5, random.choice(windows), random.choice([True, *windows])
            )
            for _ in range(random.randint(1, 3))
        ]
        answer = agree(build_extension([(offer.name, offer.get_request_params()) for offer in offers]))
        fitting = [offer for offer in offers if offer.server_max_window_bits in (None, 15)]
        assert bool(answer) == bool(fitting)
        if fitting:
            [(name, parameters)] = parse_extension(answer)
            agreed = fitting[0].process_response_params(parameters, [])
            assert (name, agreed.local_no_context_takeover, agreed.remote_no_context_takeover) == (NAME, True, True)
