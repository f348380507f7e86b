"""A message that many turns continue takes linear space on the bus."""

import pytest

from riverbus.contrib.ai import Conversation
from tests.ai.chats import (
    STEP,
    Database,
    asking,
    calling,
    calls_in,
    exchange,
    log_of,
    results_in,
    streams_of,
    with_output,
)
from tests.ai.test_conversation import APP
from tests.kit.virtual_time import advance

pytestmark = pytest.mark.virtual_time
OUTPUT = "x" * 10_000


async def call_tools(chat, numbers, message=None, output=OUTPUT):
    """Each turn delivers the output of the last call, and its answer makes the next call."""
    for number in numbers:
        turn = asking(f"t{number}", message and with_output(message, output))
        message = await exchange(chat, turn, lambda number=number: [STEP, calling(f"c{number}")])
    return message


async def stored_bytes(bus):
    entries = [entry for key in await bus.execute("KEYS", "*") for entry in await bus.execute("XRANGE", key, "-", "+")]
    return sum(len(fields[-1]) for _, fields in entries)


async def versions_of(bus):
    return [name for name in await streams_of(bus) if name.startswith("messages/")]


@pytest.mark.full
@pytest.mark.parametrize("has_load", [False, True])
@pytest.mark.parametrize("output", [OUTPUT, "x"], ids=["large", "small"])
async def test_twice_the_calls_take_at_most_twice_the_space(bus, has_load, output):
    chat = Database().chat(bus) if has_load else Conversation(bus, APP, "chat/7")
    message = await call_tools(chat, range(21), output=output)
    size = await stored_bytes(bus)
    message = await call_tools(chat, range(21, 41), message, output)
    assert size < 600_000
    assert await stored_bytes(bus) <= 2 * size
    assert (await chat.messages())[-1] == message
    assert results_in(message) == [*[output] * 40, "input-available"]
    await chat.delete()
    assert await streams_of(bus) == ["deletions"]


async def test_a_few_calls_stay_in_the_log(bus):
    await call_tools(Conversation(bus, APP, "chat/7"), range(3))
    assert await versions_of(bus) == []


async def test_a_version_that_the_next_turn_shares_stays(bus):
    chat = Conversation(bus, APP, "chat/7")
    message = await call_tools(chat, range(8))
    for turn_id in "same", "again":
        await exchange(chat, asking(turn_id, message), list)
    assert (await chat.messages())[-1] == message
    assert len(await versions_of(bus)) == 1


async def test_a_repeated_job_of_a_replaced_turn_returns_the_newest_version(bus):
    chat = Conversation(bus, APP, "chat/7")
    message = await call_tools(chat, range(10))
    log = await log_of(bus)
    assert await chat.answer(asking("t7"), list, again="restart") == message
    assert [await chat.message(asking(f"t{number}")) == message for number in range(10)] == [False] * 3 + [True] * 7
    assert await log_of(bus) == log


async def test_a_reader_whose_version_is_removed_gets_the_next(bus):
    chat = Conversation(bus, APP, "chat/7")
    message = await call_tools(chat, range(8))
    view = await chat._read()
    message = await call_tools(chat, range(8, 10), message)
    assert (await view.whole(view.history()))[-1] == message


async def test_a_claim_is_inherited_through_removed_versions(bus):
    chat = Conversation(bus, APP, "chat/7")
    message = await call_tools(chat, range(8))
    await chat.ask(asking("t7", claim={"toolCallId": "c7", "page": "first"}))
    message = await exchange(chat, asking("t8", message), lambda: [STEP, calling("c8")])
    message = await call_tools(chat, range(9, 12), message)
    assert calls_in(message)[7]["state"] == "input-available"
    await chat.ask(asking("t11", claim={"toolCallId": "c7", "page": "second"}))
    assert (await log_of(bus))[-1]["page"] == "first"


async def test_a_version_that_a_crash_leaves_behind_expires_while_the_chat_is_in_use(bus):
    chat = Conversation(bus, APP, "chat/7", ttl=4)
    message = await call_tools(chat, range(8))
    left = f"stream:chat/7/{(await versions_of(bus))[0]}"
    message = await call_tools(chat, [8], message)
    await bus.execute("XADD", left, "*", "data", "{}")
    await bus.execute("EXPIRE", left, 4)
    for _ in range(2):
        await advance(3)
        await chat.open("/")
    assert (await bus.execute("EXISTS", left), (await chat.messages())[-1]) == (0, message)
