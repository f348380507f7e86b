"""A conversation's turns, attempts and final messages, without a framework."""

import asyncio
import errno
import json
from unittest.mock import Mock

import pytest

import riverbus
from riverbus.contrib.ai import BadTurn, Conversation, ModelFailed, SyncConversation
from riverbus.contrib.pusher import App
from tests.kit.virtual_time import advance
from tests.python_client.test_streams import payloads

virtual = pytest.mark.virtual_time
APP = App("app-key", "app-secret", prefix="")
QUESTION = {"id": "q", "role": "user", "parts": [{"type": "text", "text": "Hi"}]}
TURN = {"id": "t1", "question": QUESTION, "after": None, "more": 1}
ERROR = {"type": "error", "errorText": "secret"}


def saying(text):
    return [{"type": "start"}, {"type": "text-start", "id": "0"}, {"type": "text-delta", "id": "0", "delta": text}]


def text_of(message):
    return "".join(part.get("text", "") for part in message["parts"])


async def silent():
    for chunk in saying("Hel"):
        yield chunk
    await asyncio.Event().wait()


@pytest.fixture
async def chat(bus):
    chat = Conversation(bus, APP, "chat/7")
    await chat.ask(TURN)
    return chat


async def begin(chat, model):
    job = asyncio.create_task(chat.answer(TURN, model))
    await advance(0.5)
    return job


@virtual
async def test_repeated_requests_make_one_turn_and_start_one_model(bus, chat):
    async def post():
        return await chat.answer(await chat.ask(TURN), model)

    model = Mock(return_value=saying("Hello"))
    await asyncio.gather(post(), post(), post())
    await advance(120)
    assert (text_of(await post()), model.call_count) == ("Hello", 1)
    log = [json.loads(data) for _, (_, data) in await bus.execute("XRANGE", "stream:chat/7/turns", "-", "+")]
    assert [entry for entry in log if entry.get("type") != "answer"] == [TURN]
    assert (await payloads(chat.stream(TURN)))[0] == {"type": "start", "messageId": "t1-answer"}
    for name in ("turns", "answers/t1"):
        assert await bus.execute("TTL", f"stream:chat/7/{name}") > 29 * 86400


@virtual
@pytest.mark.parametrize("failure", [ERROR, {"type": "abort"}, {"type": "finish", "finishReason": "error"}])
async def test_a_failure_in_a_chunk_is_retried_while_readers_wait(chat, failure):
    model = Mock(side_effect=[[*saying("Wrong"), failure], OSError(), saying("Right")])
    read, written = await asyncio.gather(chat.message(TURN), chat.answer(TURN, model))
    assert text_of(read) == text_of(written) == "Right"


@virtual
@pytest.mark.parametrize("ending", ["exception", "chunk"])
async def test_the_apps_own_timeout_is_final(chat, ending):
    attempts = []

    async def model(job):
        attempts.append(job.attempt)
        if ending == "chunk":
            yield {"type": "abort", "reason": "The operation timed out"}
        async with asyncio.timeout(1):
            await asyncio.Event().wait()

    with pytest.raises((TimeoutError, ModelFailed)):
        await chat.answer(TURN, model, retry_within=60)
    await chat.answer(TURN, model, again="restart")
    assert (attempts, await chat.stream(TURN).how_ended()) == ([1], "failed")


@virtual
async def test_a_connection_that_the_system_has_timed_out_is_retried(chat):
    model = Mock(side_effect=[OSError(errno.ETIMEDOUT, "timed out"), saying("Right")])
    assert text_of(await chat.answer(TURN, model)) == "Right"


@virtual
async def test_the_last_failure_is_raised_and_hidden_from_readers(chat):
    model = Mock(return_value=[*saying("Hel"), ERROR])
    with pytest.raises(ModelFailed, match="secret"):
        await chat.answer(TURN, model)
    assert (model.call_count, await chat.stream(TURN).how_ended()) == (3, "failed")
    assert "secret" not in str([entry.fields for entry in await chat.stream(TURN).entries()])


@virtual
@pytest.mark.parametrize("chunks", [silent, lambda: [*saying("Hel"), ERROR]])
async def test_a_stop_gives_the_message_so_far_also_between_attempts(chat, chunks):
    model = Mock(side_effect=chunks)
    job = await begin(chat, model)
    await chat.stream(TURN).stop()
    assert (text_of(await job), model.call_count) == ("Hel", 1)


@virtual
async def test_a_job_that_was_replaced_does_not_take_the_answer_back(chat):
    job = await begin(chat, silent)
    assert text_of(await chat.answer(TURN, lambda: saying("New"), again="restart")) == "New"
    assert await job is None


@virtual
async def test_start_returns_with_a_writer_and_logs_a_later_failure(chat, caplog):
    with pytest.raises(ValueError, match="lease"):
        await chat.start(TURN, silent, lease=0)
    model = Mock(return_value=[ERROR])
    for _ in range(2):
        await chat.start(TURN, model)
        assert model.call_count == 1
    await advance(5)
    assert (caplog.records[-1].levelname, caplog.records[-1].exc_info[0]) == ("ERROR", ModelFailed)


@virtual
async def test_a_deleted_answer_starts_no_model(bus, chat):
    model = Mock()
    await bus.execute("DEL", chat.stream(TURN).key)
    assert await chat.answer(TURN, model, again="restart") is None
    assert not model.called


@virtual
async def test_a_turn_continues_the_assistants_message(chat):
    call = {"type": "tool-pay", "toolCallId": "c", "state": "approval-responded", "input": 1}
    question = {"id": "m", "role": "assistant", "parts": [call]}
    turn = await chat.ask(TURN | {"id": "t2", "question": question, "earlier": [question]})
    message = await chat.answer(turn, lambda: [{"type": "tool-output-available", "toolCallId": "c", "output": 2}])
    assert message == turn["question"] | {"parts": [call | {"state": "output-available", "output": 2}]}


@virtual
async def test_bad_turns_and_names_are_refused(bus, chat):
    for turn in (
        None,
        TURN | {"question": "Hi"},
        {"id": "t1", "question": QUESTION},
        TURN | {"id": "a/b"},
        TURN | {"id": "a" * 65},
        TURN | {"replaces": 1},
    ):
        with pytest.raises(BadTurn, match="must"):
            await chat.ask(turn)
    for name in ("chat/", "chat/*", "chat/..", "\n"):
        with pytest.raises(BadTurn, match="must"):
            Conversation(bus, APP, name)


def test_a_sync_program_may_block_in_its_model():
    with riverbus.sync.embedded() as bus:
        chat = SyncConversation(bus, APP, "chat/a b")
        assert chat.open("/streams/key/")["url"] == "/streams/key/chat/a%20b"
        message = chat.answer(chat.ask(TURN), lambda: iter(saying(bus.execute("ECHO", "Hi").decode())))
        assert (text_of(message), chat.message(TURN), chat.stream(TURN).how_ended()) == ("Hi", message, "complete")
        chat.start(TURN | {"id": "t2"}, lambda: saying("More"))
        assert text_of(chat.message(TURN | {"id": "t2"})) == "More"
