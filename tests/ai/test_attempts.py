"""An attempt is repeated only if that is safe and wanted, and never leaves the user with less."""

from unittest.mock import AsyncMock, Mock

import pytest

from riverbus.contrib.ai import UNKNOWN_OUTCOME, BadTurn, Conversation, ModelFailed, drafts, guarded
from tests.ai.chats import (
    STEP,
    STEP_END,
    Database,
    Payer,
    approving,
    asking,
    calling,
    exchange,
    forever,
    kill,
    log_of,
    results_in,
    streams_of,
)
from tests.ai.test_conversation import APP, ERROR, saying, text_of
from tests.ai.test_tools import APPROVAL, running
from tests.kit.virtual_time import advance

pytestmark = pytest.mark.virtual_time
T1 = asking("t1")
MAIL = calling("m", "mail") | {"providerExecuted": True}
SENT = {"type": "tool-output-available", "toolCallId": "m", "output": "sent", "providerExecuted": True}
HALF = [*saying("Half an answer"), ERROR]


@pytest.fixture
def chat(bus):
    return Conversation(bus, APP, "chat/7")


def refusal(status):
    error = OSError("secret")
    error.status_code = status
    return error


def hanging(*chunks):
    async def model(*_):
        for chunk in chunks:
            yield chunk
        await forever()

    return model


@pytest.mark.parametrize(
    ("chunks", "result"), [([MAIL], UNKNOWN_OUTCOME), ([MAIL, SENT], "sent"), ([MAIL, STEP_END], UNKNOWN_OUTCOME)]
)
@pytest.mark.parametrize("dies", [False, True])
async def test_nothing_repeats_an_unfinished_step_in_which_the_provider_runs_a_tool(chat, chunks, result, dies):
    if dies:
        await kill(await running(chat, T1, guarded(hanging(STEP, *chunks))))
    else:
        with pytest.raises(ModelFailed):
            await exchange(chat, T1, guarded(Mock(side_effect=[[STEP, *chunks, ERROR]])))
    message = await chat.answer(T1, guarded(late := Mock()), again="restart")
    assert (results_in(message), late.called) == ([result], False)
    with pytest.raises(BadTurn, match="ended for good"):
        await chat.ask(asking("t2", message, resumes=True))


async def test_the_next_attempt_keeps_a_finished_step_of_the_provider(chat):
    model = Mock(side_effect=[[STEP, MAIL, SENT, STEP_END, STEP, ERROR], saying("Done")])
    message = await exchange(chat, T1, guarded(model))
    assert results_in(message) == results_in(model.call_args.args[0].messages[-1]) == ["sent"]


async def test_a_tool_of_the_provider_may_be_safe_to_repeat(bus):
    chat = Conversation(bus, APP, "chat/7", safe_to_repeat=["mail"])
    assert text_of(await exchange(chat, T1, guarded(Mock(side_effect=[[MAIL, ERROR], saying("Done")])))) == "Done"


@pytest.mark.parametrize("in_queue", [False, True])
async def test_a_model_that_reads_the_attempt_is_called_again_after_a_refusal(chat, in_queue):
    def model(job):
        if job.attempt == 1:
            raise refusal(402)
        return saying("Fallback")

    if in_queue:
        with pytest.raises(OSError, match="secret"):
            await exchange(chat, T1, model, attempts=1, retry_within=60)
    assert text_of(await exchange(chat, T1, model, again="restart")) == "Fallback"


async def test_a_model_that_reads_only_the_messages_is_not_called_again_after_a_refusal(chat):
    def model(job):
        prompts.append(job.messages)
        raise refusal(402)

    prompts = []
    with pytest.raises(OSError, match="secret"):
        await exchange(chat, T1, model)
    assert len(prompts) == 1


async def test_reading_the_attempt_does_not_repeat_an_unguarded_tool(chat):
    def model(job):
        attempts.append(job.attempt)
        return [STEP, calling(), ERROR]

    attempts = []
    with pytest.raises(ModelFailed):
        await exchange(chat, T1, model)
    assert attempts == [1]


@pytest.mark.parametrize(
    "attempts",
    [
        [HALF, [ERROR], [ERROR]],
        [HALF, [*saying("Less"), ERROR], [ERROR]],
        [[*saying("Less"), ERROR], HALF, [*saying("Less"), ERROR]],
        [[*saying("Less"), ERROR], [ERROR], HALF],
    ],
)
async def test_the_fullest_attempt_is_saved_with_the_apps_last_words(bus, attempts, monkeypatch):
    monkeypatch.setattr(drafts, "_PIECE_CHARACTERS", 50)
    chat, on_end = (database := Database()).chat(bus), AsyncMock()
    with pytest.raises(ModelFailed):
        await exchange(
            chat, T1, Mock(side_effect=attempts), on_end=on_end, on_error=AsyncMock(side_effect=["Busy.", None, None])
        )
    [entry] = [entry for entry in await log_of(bus) if entry.get("type") == "answer"]
    assert (text_of(entry["message"]), entry["error"]) == ("Half an answer", "Busy.")
    assert entry["message"] == database.messages[-1] == await chat.message(T1)
    on_end.assert_awaited_once_with(entry["message"], "failed")


async def test_a_stop_of_a_later_attempt_leaves_the_fuller_one(chat):
    job = await running(chat, T1, Mock(side_effect=[HALF, hanging(*saying("Less"))()]))
    await advance(2)
    await chat.stop("t1")
    assert text_of(await job) == "Half an answer"


async def test_a_job_that_fails_or_dies_leaves_the_text_of_a_dead_backend(bus, chat):
    await kill(await running(chat, T1, hanging(*HALF[:-1])))
    await kill(await running(chat, T1, hanging(), again="restart"))
    with pytest.raises(OSError, match="secret"):
        await chat.answer(T1, Mock(side_effect=refusal(400)), again="restart")
    assert text_of((await chat.messages())[-1]) == "Half an answer"
    await chat.delete()
    assert await streams_of(bus) == ["deletions"]


async def test_a_resumed_answer_that_fails_sooner_keeps_its_text(chat):
    turn = T1
    for number, chunks in enumerate([HALF, [*saying("Less"), ERROR], [ERROR]]):
        with pytest.raises(ModelFailed):
            await exchange(chat, turn, Mock(return_value=chunks), attempts=1)
        message = (await chat.messages())[-1]
        assert text_of(message) == "Half an answer"
        turn = asking(f"n{number}", message, resumes=True)
    assert text_of(await exchange(chat, turn, lambda: saying("Done"))) == "Done"


async def test_a_short_complete_attempt_replaces_a_longer_one(chat):
    assert text_of(await exchange(chat, T1, Mock(side_effect=[HALF, saying("Yes")]))) == "Yes"


async def test_the_text_of_an_earlier_attempt_never_hides_a_tool_that_has_run(chat):
    payer = Payer(failures=1)
    first = [*HALF[:-1], calling(euros=1), ERROR]
    with pytest.raises(ConnectionError):
        await exchange(chat, T1, guarded(lambda job: first if job.attempt == 1 else payer.model(job)), attempts=2)
    message = await chat.message(T1)
    assert (results_in(message), text_of(message)) == (["receipt"], "Done")


async def test_the_text_after_a_tool_stays_if_the_next_attempt_is_refused(chat):
    payer = Payer(failures=1)
    with pytest.raises(ModelFailed):
        await exchange(chat, T1, guarded(lambda job: payer.model(job) if job.attempt == 1 else [ERROR]))
    message = await chat.message(T1)
    assert (payer.payments, results_in(message), text_of(message)) == (1, ["receipt"], "Done")


async def test_a_database_may_reorder_json_keys(bus):
    def reordered(value):
        if isinstance(value, dict):
            return {key: reordered(value[key]) for key in reversed(value)}
        return list(map(reordered, value)) if isinstance(value, list) else value

    async def save(messages):
        saves.append(reordered(messages))

    saves, payer = [[]], Payer(failures=1)
    chat = Conversation(bus, APP, "chat/7", load=AsyncMock(side_effect=lambda: saves[-1]), save=save)
    await exchange(chat, T1, lambda: APPROVAL)
    turn = asking("t2", approving(saves[-1][-1]))
    await exchange(chat, turn, payer.model)
    with pytest.raises(BadTurn, match="has changed"):
        await chat.ask(turn | {"id": "t3"})
    await chat.open("/streams")
    assert (payer.payments, len(saves), saves[-1]) == (1, 3, await chat.messages())
