"""An app's settings apply to its marked publishes at nodes, workers and edges, and to no other publish."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from tests.core.gateway.one_server import Server
from tests.core.gateway.rig import Client
from tests.core.pusher.browser import APP

OTHER = replace(APP, id="2", key="other", prefix=b"2:")
TOO_FAST = "BUSY app 1 may make 3 events and writes a second at each node: the app's setting is events_per_second"
LENGTH = "BUS.LEN 1:news"
FORMS = ["BUS.PUBLISHRUN {} bus.event:p {n} {}", "BUS.PUBLISH {} {} EVENT", "BUS.PUBLISH {} {} KEY k{n} EVENT"]


def client_at(place: str, **settings: object) -> Client:
    server = Server()
    server.engine.pusher.configure([replace(APP, **settings), OTHER])
    server.advance(0.1)
    return {"node": server, "worker": server.one, "edge": server.edge}[place].connect()


def outcomes(replies: object) -> list[str]:
    """Returns "id" or the error for each message."""
    if isinstance(replies, list):
        return [each for reply in replies for each in outcomes(reply)]
    return ["id" if isinstance(replies, bytes) else str(replies)]


@pytest.mark.parametrize("place", ["node", "worker", "edge"])
@pytest.mark.parametrize("form", FORMS)
def test_the_rate_applies_to_the_triggers_of_one_app(place: str, form: str) -> None:
    client = client_at(place, events_per_second=3)
    replies = client.do(*[form.format(f"{app}:news", "m", n=f"{app}{n}") for n in range(5) for app in (1, 2)])
    assert outcomes(replies)[::2] == ["id"] * 3 + [TOO_FAST] * 2
    assert outcomes(replies)[1::2] == ["id"] * 5
    plain = "BUS.PUBLISH 1:news m", "BUS.PUBLISH 1:news m KEY plain", "BUS.PUBLISHRUN 1:news p 0 m"
    assert outcomes(client.do(*plain)) == ["id"] * 3
    client.home.advance(1)
    assert outcomes(client.do(form.format("1:news", "m", n=99))) == ["id"]
    assert client.do(LENGTH) == 7


@pytest.mark.parametrize("place", ["node", "edge"])
def test_a_long_run_is_cut_at_the_rate(place: str) -> None:
    client = client_at(place, events_per_second=3)
    assert outcomes(client.do("BUS.PUBLISHRUN 1:news bus.event:p 0" + " m" * 100)) == ["id"] * 3 + [TOO_FAST] * 97
    assert client.do(LENGTH) == 3


@pytest.mark.parametrize("place", ["node", "edge"])
def test_a_disabled_app_sends_nothing(place: str) -> None:
    client = client_at(place, is_enabled=False)
    triggers = [form.format("1:news", "m", n=0) for form in FORMS]
    assert outcomes(client.do(*triggers)) == ["ERR app 1: this app is disabled"] * 3
    assert (client.do("PUBLISH 1:news m"), client.do(LENGTH)) == (0, 1)


@pytest.mark.parametrize(
    ("data", "size"), [('"' * 10, 10), ('"' * 11, 11), ("é" * 6, 12), ([1, 2, 3], 9), ([10] * 3, 12)]
)
def test_data_is_measured_as_over_http(data: object, size: int) -> None:
    event = json.dumps({"event": "a long name", "data": data}).encode()
    reply = client_at("edge", data_max=10).do([b"BUS.PUBLISH", b"1:news", event, b"EVENT"])
    refusal = f"ERR app 1: an event's data must have at most 10 bytes, got {size}"
    assert outcomes(reply) == ["id" if size <= 10 else refusal]


@pytest.mark.parametrize("place", ["node", "edge"])
def test_a_trigger_needs_the_rights_of_a_publish_and_a_denied_one_costs_no_rate(place: str) -> None:
    client = client_at(place, events_per_second=3)
    client.do("ACL SETUSER shop on nopass &1:news +publish +bus.publish +bus.publishrun", "AUTH shop x")
    replies = client.do(*[form.format(channel, "m", n=0) for form in FORMS for channel in ("1:news", "1:secret")])
    assert [each.split()[0] for each in outcomes(replies)] == ["id", "NOPERM"] * 3


def test_triggers_keep_their_place_among_other_commands() -> None:
    client = client_at("node", events_per_second=1)
    event = "BUS.PUBLISH 1:news m EVENT"
    replies = client.do(event, LENGTH, event, LENGTH, "MULTI", event, "EXEC", LENGTH)
    assert [replies[at] for at in (1, 3, -1)] == [1, 1, 2]
    assert str(replies[2]).startswith("BUSY app 1 ")
