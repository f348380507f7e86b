"""A backend without a `ttl` gives new streams 30 days, and shortens the life of no stream."""

import pytest

from riverbus.commands import StreamTake
from riverbus.contrib.ai import Conversation
from riverbus.core.model.levels import KEPT_EXPIRIES
from riverbus.wire.redis import writers
from riverbus.wire.redis.grammar import Option, Options
from tests.ai.chats import Payer, asking, exchange, said, streams_of
from tests.ai.test_conversation import APP

pytestmark = pytest.mark.virtual_time
DAY_S = 86400
LARGE = asking("t1", said("q", text="é" * 300_000))


def chat_of(bus, **options):
    return Conversation(bus, APP, "chat/7", **options)


async def days_left(bus):
    """Returns the days until each kind of stream expires, or None for a stream without an expiry."""
    seconds = {name.split("/")[0]: await bus.execute("TTL", f"stream:chat/7/{name}") for name in await streams_of(bus)}
    return {kind: None if left == -1 else round(left / DAY_S) for kind, left in seconds.items()}


async def run_on_all(bus, command, *arguments):
    for name in await streams_of(bus):
        await bus.execute(command, f"stream:chat/7/{name}", *arguments)


@pytest.mark.parametrize("failures", [0, 1])
@pytest.mark.parametrize(
    ("change", "days"), [(["EXPIRE", 90 * DAY_S], 90), (["PERSIST"], None), (["EXPIRE", DAY_S], 30)]
)
async def test_a_default_worker_only_extends_the_life_of_a_stream(bus, change, days, failures):
    turn = await chat_of(bus, ttl=90 * DAY_S).ask(LARGE)
    await run_on_all(bus, *change)
    await chat_of(bus).answer(turn, Payer(failures).model)
    await chat_of(bus).open("/")
    assert await days_left(bus) == {"turns": days, "answers": days, "messages": days, "journals": 45}


async def test_a_repeated_deletion_leaves_its_record_persistent(bus):
    await chat_of(bus).delete()
    assert await days_left(bus) == {"deletions": 30}
    await run_on_all(bus, "PERSIST")
    await chat_of(bus).delete()
    assert await days_left(bus) == {"deletions": None}


async def test_an_explicit_ttl_replaces_the_expiry(bus):
    turn = await chat_of(bus, ttl=90 * DAY_S).ask(LARGE)
    await chat_of(bus, ttl=30 * DAY_S).answer(turn, Payer().model)
    assert await days_left(bus) == {"turns": 30, "answers": 30, "messages": 30, "journals": 45}


@pytest.mark.parametrize("node", ["finalized", "not finalized", "without KEEPTTL"])
async def test_a_new_chat_lasts_30_days(bus, monkeypatch, node):
    if node == "not finalized":
        at_level = StreamTake.at_level
        monkeypatch.setattr(StreamTake, "at_level", lambda take, _: at_level(take, KEPT_EXPIRIES - 1))
    elif node == "without KEEPTTL":
        known = "AGAIN restart|continue|step", "NOMKSTREAM", "LEASE <ms>", "TTL <ms>", "RETRY <ms>", "NAME <name>"
        monkeypatch.setattr(writers, "_TAKE", Options(*map(Option, known)))
    await exchange(chat_of(bus), LARGE, Payer(failures=1).model)
    assert await days_left(bus) == {"turns": 30, "answers": 30, "messages": 30, "journals": 45}
