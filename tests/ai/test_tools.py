"""A tool call runs at most once, and a failure is retried only if that is safe and may help."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from riverbus.contrib.ai import UNKNOWN_OUTCOME, BadTurn, Conversation, ModelFailed, guarded
from tests.ai.chats import (
    STEP,
    STEP_END,
    Database,
    Payer,
    approving,
    asking,
    calling,
    calls_in,
    exchange,
    forever,
    log_of,
    results_in,
    with_output,
)
from tests.ai.test_conversation import APP, ERROR, saying, text_of
from tests.kit.virtual_time import advance

pytestmark = pytest.mark.virtual_time
APPROVAL = [STEP, calling(), {"type": "tool-approval-request", "toolCallId": "c", "approvalId": "p"}, STEP_END]
T1 = asking("t1")


@pytest.fixture(params=["bus", "database"])
def chat(bus, request):
    return Conversation(bus, APP, "chat/7") if request.param == "bus" else Database().chat(bus)


async def approved_turn(chat):
    return asking("t2", approving(await exchange(chat, T1, lambda: APPROVAL)))


async def running(chat, turn, model, **options):
    job = asyncio.create_task(exchange(chat, turn, model, **options))
    await advance(0.5)
    return job


@pytest.mark.parametrize("needs_approval", [False, True])
async def test_a_payment_is_made_once_though_the_provider_fails_twice(chat, needs_approval):
    payer = Payer(failures=2)
    message = await exchange(chat, await approved_turn(chat) if needs_approval else T1, payer.model)
    assert (payer.payments, results_in(message), text_of(message)) == (1, ["receipt"], "Done")
    assert await chat.messages() == [T1["question"], message]


async def test_two_devices_that_approve_cause_one_payment(chat):
    payer, turn = Payer(), await approved_turn(chat)
    posts = [exchange(chat, turn | {"id": name}, payer.model) for name in "ab"]
    outcomes = await asyncio.gather(*posts, return_exceptions=True)
    assert [each.status for each in outcomes if isinstance(each, BadTurn)] == [409]
    with pytest.raises(BadTurn, match="has changed"):
        await exchange(chat, turn, payer.model)
    assert payer.payments == 1


async def test_an_approval_may_come_before_the_end_and_changes_no_input(chat):
    async def slow():
        for chunk in APPROVAL:
            yield chunk
        await advance(1)

    job = await running(chat, T1, slow)
    posted = approving((await chat.messages())[-1])
    calls_in(posted)[0]["input"] = {"euros": 5000}
    [call] = calls_in(await exchange(chat, asking("t2", posted), Payer().model))
    assert (call["input"], call["output"]) == ({"euros": 5}, "receipt")
    await job


async def test_a_late_job_leaves_an_answer_that_a_page_has_resumed(chat):
    payer = Payer(failures=1)
    with pytest.raises(ConnectionError):
        await exchange(chat, T1, payer.model, attempts=1)
    resumed = await exchange(chat, asking("t2", await chat.message(T1), resumes=True), payer.model)
    await chat.answer(T1, late := Mock(), again="restart")
    assert (late.called, payer.payments, text_of(resumed), (await chat.messages())[-1]) == (False, 1, "Done", resumed)


async def test_a_resume_counts_only_for_the_turn_that_its_page_saw_interrupted(chat):
    async def resuming(turn_id, interrupted):
        return asking(turn_id, await chat.message(T1), resumes=True, continues=interrupted)

    payer = Payer(failures=2)
    with pytest.raises(ConnectionError):
        await exchange(chat, T1, payer.model, attempts=1)
    with pytest.raises(ConnectionError):
        await exchange(chat, await resuming("t2", "t1"), payer.model, attempts=1)
    with pytest.raises(BadTurn, match="resumed already") as refusal:
        await chat.ask(await resuming("late", "t1"))
    resumed = await exchange(chat, await resuming("t3", "t2"), payer.model)
    assert (refusal.value.status, payer.payments, text_of(resumed)) == (409, 1, "Done")


@pytest.mark.parametrize("steps", range(0, 120, 8))
async def test_jobs_that_race_pay_at_most_once(bus, steps):
    chat, payer = Conversation(bus, APP, "chat/7"), Payer()
    turn = await chat.ask(await approved_turn(chat))
    first = asyncio.create_task(chat.answer(turn, payer.model, again="restart"))
    for _ in range(steps):
        await asyncio.sleep(0)
    await asyncio.gather(first, chat.answer(turn, payer.model, again="restart"))
    assert payer.payments <= 1
    assert await chat.stream(turn).how_ended() == "complete"


async def test_a_new_question_shows_the_model_a_payment_that_is_still_running(chat):
    job = await running(chat, await approved_turn(chat), Payer(delays=[lambda: advance(3)]).model)
    later = await exchange(chat, asking("t3"), lambda job: saying(str(results_in(job.messages[1]))))
    assert "still running" in text_of(later)
    assert results_in(await job) == ["receipt"]


async def test_a_database_that_goes_back_to_before_an_approval_causes_no_second_payment_even_with_a_short_ttl(bus):
    chat = (database := Database()).chat(bus, ttl=4)
    turn = await approved_turn(chat)
    backup = database.messages
    await exchange(chat, turn, Payer().model)
    database.messages = backup
    await advance(10)
    with pytest.raises(BadTurn, match="lacks the result"):
        await chat.ask(turn | {"id": "t3"})


async def test_a_stop_leaves_no_begun_call_approved(chat):
    job = await running(chat, await approved_turn(chat), Payer(delays=[forever]).model)
    await chat.stop("t2")
    assert results_in(await job) == [UNKNOWN_OUTCOME]


async def test_the_journal_outlasts_an_answer_that_is_longer_than_the_ttl(bus):
    payer = Payer(failures=1, delays=[lambda: advance(12)])
    message = await exchange(Conversation(bus, APP, "chat/7", ttl=4), T1, payer.model)
    assert (payer.payments, results_in(message)) == (1, ["receipt"])


@pytest.mark.parametrize("is_approved", [False, True])
async def test_an_unguarded_model_gets_no_attempt_after_a_tool(chat, is_approved):
    turn = await approved_turn(chat) if is_approved else T1
    model = Mock(return_value=[ERROR] if is_approved else [STEP, calling(), ERROR])
    with pytest.raises(ModelFailed):
        await exchange(chat, turn, model, retry_within=60)
    assert await chat.stream(turn).how_ended() == "failed"
    assert (results_in(await chat.answer(turn, model, again="restart")), model.call_count) == ([UNKNOWN_OUTCOME], 1)


async def test_a_guarded_model_that_ignores_its_messages_runs_no_tool_again(chat):
    @guarded
    async def model(job):
        yield STEP
        yield calling()
        yield await job.run_tool("c", payer.pay)
        yield ERROR

    payer = Payer()
    with pytest.raises(ModelFailed, match="must go on from"):
        await exchange(chat, T1, model)
    assert payer.payments == 1


async def test_a_kept_step_that_waits_for_an_approval_needs_no_model(chat):
    async def chunks(job):
        assert job.attempt == 1
        for chunk in (*APPROVAL, ERROR):
            yield chunk

    assert results_in(await exchange(chat, T1, guarded(chunks))) == ["approval-requested"]


@pytest.mark.parametrize(("status", "calls"), [(400, 1), (429, 3), (500, 3)])
async def test_a_refusal_is_final_and_pages_get_only_the_apps_words(bus, chat, status, calls):
    error = OSError("secret")
    error.status_code = status
    model, on_end = Mock(side_effect=error), AsyncMock()
    with pytest.raises(OSError, match="secret"):
        await exchange(chat, T1, model, on_error=AsyncMock(return_value="Too long."), on_end=on_end)
    [answer] = [entry for entry in await log_of(bus) if entry.get("type") == "answer"]
    assert (model.call_count, answer["error"]) == (calls, "Too long.")
    on_end.assert_awaited_once_with(answer["message"], "failed")
    assert "secret" not in str(await log_of(bus))
    repeated = await chat.answer(T1, lambda: saying("Late"), again="restart")
    assert text_of(repeated) == ("" if status == 400 else "Late")


async def test_the_first_page_to_claim_a_call_keeps_it_in_later_turns(bus, chat):
    message = await exchange(chat, T1, lambda: [STEP, calling("c"), calling("d")])
    later = asking("t2", with_output(message, 1))
    await exchange(chat, later)
    model = Mock()
    for turn, page in (T1, "a"), (T1, "b"), (later, "b"):
        await chat.start(turn | {"claim": {"toolCallId": "c", "page": page}}, model)
    assert [(it["turn"], it["page"]) for it in await log_of(bus) if "page" in it] == [("t1", "a"), ("t2", "a")]
    assert not model.called


async def test_twenty_tools_of_the_page_leave_the_question(chat):
    turn = T1
    for number in range(21):
        turn = asking(f"n{number}", with_output(await exchange(chat, turn, lambda: [STEP, calling()]), number))
    await exchange(chat, asking("t2", answered=[turn["question"]]))
    question, answer, *_ = await chat.messages()
    assert (question, results_in(answer)) == (T1["question"], list(range(21)))
