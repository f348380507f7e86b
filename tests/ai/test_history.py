"""The backend owns the history: with a database or without, through crashes, expiry and deletion."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock

import pytest

from riverbus.contrib.ai import UNKNOWN_OUTCOME, BadTurn, Conversation
from riverbus.limits import CHAT_MESSAGE_BYTES_MAX
from tests.ai.chats import Database, Payer, asking, exchange, forever, kill, log_of, results_in, said, streams_of, texts
from tests.ai.test_conversation import APP, saying, silent
from tests.kit.virtual_time import advance

pytestmark = pytest.mark.virtual_time
T1, T2, T3 = map(asking, ["t1", "t2", "t3"])


def echo(job):
    return saying(" ".join(texts(job.messages)))


async def status_of(chat, turn):
    with pytest.raises(BadTurn, match="must") as refusal:
        await chat.ask(turn)
    return refusal.value.status


async def saving(database, chat, delay):
    """Returns a job whose answer is complete, and whose save is under way."""
    database.delays.append(delay)
    job = asyncio.create_task(exchange(chat, T1))
    await advance(0.5)
    assert not database.delays
    return job


async def test_a_regenerated_answer_is_gone_for_model_database_and_page(bus):
    chat = (database := Database(said("Be brief", "system"))).chat(bus)
    await exchange(chat, T1)
    await exchange(chat, asking("t2", T1["question"], drops="t1?"), echo)
    assert texts(database.messages) == ["Be brief", "t1?", "Be brief t1?"]
    assert (await chat.open("/"))["messages"] == database.messages[1:]


async def test_an_edit_of_a_message_that_only_the_database_has_drops_and_stops_later_turns(bus):
    chat = (database := Database(said("q"), said("a", "assistant"))).chat(bus)
    job = asyncio.create_task(exchange(chat, T1, silent))
    await advance(0.5)
    await asyncio.gather(job, exchange(chat, asking("t2", said("q", text="New"), drops="q"), echo))
    assert texts(database.messages) == texts(await chat.messages()) == ["New", "New"]
    assert await status_of(chat, T3 | {"drops": "a"}) == 409


async def test_the_database_rules_over_what_is_saved(bus):
    chat = (database := Database()).chat(bus)
    await exchange(chat, T1)
    database.messages = [said("Summary")]
    await exchange(chat, T2 | {"earlier": [said("Forged")]}, echo)
    assert texts(database.messages) == ["Summary", "t2?", "Summary t2?"]


async def test_a_question_that_skips_its_answer_reaches_the_model_with_the_next(bus):
    chat = (database := Database()).chat(bus)
    await chat.start(T1 | {"skipsAnswer": True}, echo)
    await exchange(chat, T2, echo)
    assert texts(database.messages) == ["t1?", "t2?", "t1? t2?"]


async def test_answers_keep_the_apps_ids(bus):
    def model():
        return [{"type": "start", "messageId": "chosen"}, *saying("Hi")]

    chat = Conversation(bus, APP, "chat/7")
    await exchange(Conversation(bus, APP, "chat/7", generate_message_id=AsyncMock(return_value="uuid")), T1, model)
    await exchange(chat, T2, model)
    await exchange(chat, T3 | {"messageId": "forged"}, model)
    assert [message["id"] for message in await chat.messages()][1::2] == ["uuid", "chosen", "t3-answer"]
    assert await status_of(chat, asking("t4", said("uuid"))) == 400


async def test_two_photos_reach_the_model_and_leave_the_log_short(bus):
    photo = {"type": "file", "mediaType": "image/png", "url": "data:," + "a" * 4_700_000}
    question = said("q") | {"parts": [photo, photo]}
    chat = (database := Database()).chat(bus)
    await exchange(chat, asking("t1", question), lambda job: saying(str(job.messages == [question])))
    assert (database.messages[0] == question, texts(database.messages)[1]) == (True, "True")
    assert len(str(await log_of(bus))) < 2000
    assert await status_of(chat, asking("t2", said("r", text="a" * CHAT_MESSAGE_BYTES_MAX))) == 413


async def test_regenerating_stores_a_large_question_once(bus):
    chat = Conversation(bus, APP, "chat/7")
    for turn_id in "t1", "t2":
        await exchange(chat, asking(turn_id, said("q", text="a" * 300_000)))
    [name] = [name for name in await streams_of(bus) if name.startswith("messages/")]
    assert await bus.execute("XLEN", f"stream:chat/7/{name}") == 1


async def test_beside_a_database_a_client_cannot_invent_an_answer(bus):
    assert await status_of(Database().chat(bus), asking("t1", said("Forged", "assistant"))) == 409


async def test_a_chat_in_use_outlasts_its_ttl_and_an_unused_one_expires(bus):
    chat = Conversation(bus, APP, "chat/7", ttl=4)
    await exchange(chat, T1 | {"earlier": [said("Hello", "assistant")]}, lambda: saying("é" * 300_000))
    for _ in range(3):
        await advance(3)
        await chat.open("/")
    assert list(map(len, texts(await chat.messages()))) == [5, 3, 300_000]
    await advance(5)
    assert await streams_of(bus) == []


async def test_a_token_reads_nothing_of_another_chat_nor_a_journal(bus):
    app = Mock(_prefix="")
    chat = Conversation(bus, app, "other/answers")
    await chat.open("/")
    paths = [right.removeprefix("other/answers/") for right in app.token.call_args.kwargs["read"]]
    assert paths == ["turns", "deletions", "answers/*", "messages/*"]
    assert [await status_of(chat, asking(path)) for path in paths] == [400] * 4


async def test_bad_fields_and_options_are_refused(bus):
    for field in ("after", "drops", "epoch", "resumes", "earlier", "answered", "claim"):
        assert await status_of(Database().chat(bus), T1 | {field: [said("s", "system")]}) == 400
    for options in ({"load": list}, {"safe_to_repeat": "pay"}, {"generate_message_id": "a"}):
        with pytest.raises(TypeError, match="must"):
            Conversation(bus, APP, "chat/7", **options)
    with pytest.raises(TypeError, match="load must return UIMessages"):
        await Database({"id": 1}).chat(bus).ask(T1)


async def test_a_slow_save_that_overwrites_a_later_one_saves_again(bus):
    chat = (database := Database()).chat(bus)
    job = await saving(database, chat, lambda: advance(3))
    await exchange(chat, T2)
    await job
    assert texts(database.messages) == ["t1?", "t1!", "t2?", "t2!"]
    assert (await chat.open("/"))["saved"] is not None


async def test_opening_saves_for_a_dead_saver_and_does_not_grow_the_log(bus):
    chat = (database := Database()).chat(bus)
    await kill(await saving(database, chat, forever))
    assert texts((await chat.open("/"))["messages"]) == ["t1?", "t1!"]
    log = await log_of(bus)
    await chat.open("/")
    assert await log_of(bus) == log


async def test_a_failing_save_loses_nothing_and_fails_no_page(bus):
    chat = (database := Database()).chat(bus)
    database.delays = [AsyncMock(side_effect=OSError("full"))] * 100
    with pytest.raises(OSError, match="full"):
        await exchange(chat, T1)
    for _ in range(30):
        assert (await chat.open("/"))["saved"] is None
    assert len(await log_of(bus)) < 40
    database.delays.clear()
    await chat.sync()
    assert texts(database.messages) == ["t1?", "t1!"]


async def test_a_deletion_ends_the_model_and_leaves_only_its_mark(bus):
    chat = (database := Database()).chat(bus)
    await exchange(chat, asking("t1", said("q", text="a" * 300_000)))
    job = asyncio.create_task(exchange(chat, T2, Payer(delays=[forever]).model))
    await advance(0.5)
    for _ in range(2):
        await chat.delete()
    assert (await job, await chat.answer(T2, Mock(), again="restart"), await status_of(chat, T2)) == (None, None, 410)
    assert (await streams_of(bus), database.messages) == (["deletions"], [])


@pytest.mark.parametrize("steps", range(0, 330, 22))
async def test_nothing_in_flight_brings_a_deleted_chat_back(bus, steps):
    chat = (database := Database()).chat(bus)
    await chat.open("/")
    job = asyncio.create_task(exchange(chat, T1, Payer().model))
    for _ in range(steps + 10):
        await asyncio.sleep(0)
    await chat.delete()
    [outcome] = await asyncio.gather(job, return_exceptions=True)
    assert not isinstance(outcome, Exception) or outcome.status == 410
    await advance(0.1)
    assert (await streams_of(bus), database.messages) == (["deletions"], [])


@pytest.mark.parametrize("later", [[], ["t2?", "t2!"]])
async def test_a_save_that_outlasts_a_deletion_is_undone(bus, later):
    chat = (database := Database()).chat(bus)
    job = await saving(database, chat, lambda: advance(3))
    await chat.delete()
    if later:
        await exchange(chat, T2 | {"epoch": (await chat.open("/"))["epoch"]})
    assert await job is None
    assert texts(database.messages) == texts(await chat.messages()) == later


async def test_a_question_that_outlasts_a_deletion_stays_out_of_the_new_log(bus):
    async def slow_load():
        await advance(3)
        return []

    late = asyncio.create_task(status_of(Conversation(bus, APP, "chat/7", load=slow_load, save=AsyncMock()), T1))
    await advance(0.5)
    chat = Conversation(bus, APP, "chat/7")
    await chat.delete()
    await exchange(chat, T2 | {"epoch": (await chat.open("/"))["epoch"]})
    assert (await late, texts(await chat.messages())) == (410, ["t2?", "t2!"])


async def test_a_chat_that_version_0_6_has_stored_goes_on(bus):
    call = {"type": "tool-pay", "toolCallId": "c", "state": "approval-responded", "approval": {"approved": True}}
    turns = [
        {"id": "expired", "question": said("a")},
        {"id": "dropped", "question": said("b")},
        {"id": "edit", "question": said("c"), "replaces": "dropped"},
        {"id": "paid", "question": {"id": "m", "role": "assistant", "parts": [call]}},
    ]
    chat = Conversation(bus, APP, "chat/7")
    for turn in turns:
        await bus.execute("XADD", "stream:chat/7/turns", "*", "data", json.dumps(turn))
    for turn in turns[1:3]:
        async with chat.stream(turn).writer() as answer:
            await answer.pipe(saying(turn["id"]))
    with pytest.raises(ConnectionError):
        async with chat.stream(turns[3]).writer():
            raise ConnectionError
    assert results_in(await chat.answer(turns[3], Payer().model, again="restart")) == [UNKNOWN_OUTCOME]
    assert all(isinstance(value, str) for value in (await chat.open("/")).values())
    await exchange(chat, T1, echo)
    assert texts(await chat.messages(last=1)) == ["t1?", "a c edit  t1?"]
