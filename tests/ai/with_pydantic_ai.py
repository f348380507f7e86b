"""The tools and errors of a real Pydantic AI agent. test_frameworks.py runs this file."""

import asyncio
import json
import threading

import pytest
from pydantic_ai import Agent, DeferredToolRequests, ExternalToolset, RunContext, Tool, ToolDefinition, ToolOutput
from pydantic_ai.exceptions import ApprovalRequired, ToolFailed

from riverbus.contrib.ai import UNKNOWN_OUTCOME, BadTurn, Conversation, ModelFailed, pydantic_ai_model
from tests.ai.chats import (
    Database,
    approving,
    asking,
    calls_in,
    exchange,
    forever,
    kill,
    log_of,
    results_in,
    said,
    with_output,
)
from tests.ai.provider import COMPLETED, CREATED, CUT, END, FAILURE, MAILING, PAYING, paying, response_text, text
from tests.ai.test_conversation import APP, text_of
from tests.ai.with_any_pydantic_ai import CARD, body_of, mailer, masked
from tests.kit.deadlines import deadline
from tests.kit.waiting import until
from tests.python_client.test_streams import payloads

pytest_plugins = ["tests.ai.framework_fixtures"]
T1 = asking("t1")
DONE, BROKEN = [text("Done"), END], [text("Wrong"), FAILURE]


class Shop:
    def __init__(self, bus, server):
        self.database = Database()
        self.chat = self.database.chat(bus)
        self.provider = server
        self.payments = []

    async def pay(self, euros: int):
        self.payments.append(euros)
        return euros

    def model(self, *scripts, tool=None, **options):
        self.provider.scripts += scripts
        tools = [Tool(tool or self.pay, name="pay", **options)]
        return pydantic_ai_model(Agent("openai-chat:m", tools=tools, output_type=[str, DeferredToolRequests]))

    def last_prompt(self, role):
        return [it["content"] for it in self.provider.requests[-1]["messages"] if it["role"] == role]


@pytest.fixture
def shop(bus, provider):
    return Shop(bus, provider)


async def test_an_approved_payment_is_made_once_though_the_provider_fails_twice(shop):
    model = shop.model(paying(5), BROKEN, [text("Wrong"), CUT], DONE, requires_approval=True)
    asked = await exchange(shop.chat, T1, model)
    assert [it["runsAt"] for it in await payloads(shop.chat.stream(T1)) if "input" in it] == ["backend"]
    message = await exchange(shop.chat, asking("t2", approving(asked)), model)
    assert (shop.payments, results_in(message), text_of(message), shop.last_prompt("tool")) == ([5], [5], "Done", ["5"])


async def test_parallel_calls_and_ids_that_come_again_are_kept(shop):
    message = await exchange(shop.chat, T1, shop.model(paying(1, 2), BROKEN, paying(3), paying(4), BROKEN, DONE))
    assert sorted(shop.payments) == results_in(message) == list(map(int, shop.last_prompt("tool"))) == [1, 2, 3, 4]


async def test_calls_of_one_step_are_approved_and_denied_one_by_one(shop):
    async def pay(ctx: RunContext, euros: int):
        if euros > 1 and not ctx.tool_call_approved:
            raise ApprovalRequired
        return await shop.pay(euros)

    model = shop.model(paying(1, 2, 3, 4), *[BROKEN, DONE] * 3, tool=pay)
    message = await exchange(shop.chat, T1, model)
    for index, approved in (1, True), (2, False), (3, True):
        message = await exchange(shop.chat, asking(f"n{index}", approving(message, index, approved=approved)), model)
    assert (shop.payments, results_in(message)) == ([1, 2, 4], [1, 2, "output-denied", 4])


async def test_a_tool_that_raises_after_its_effect_is_unknown_and_not_repeated(bus, shop):
    async def pay(euros: int):
        await shop.pay(euros)
        raise ToolFailed("No funds.") if euros == 1 else OSError("secret")

    message = await exchange(shop.chat, T1, shop.model(paying(1), paying(2), paying(2), DONE, tool=pay))
    assert (shop.payments, results_in(message)) == ([1, 2], ["No funds.", UNKNOWN_OUTCOME, UNKNOWN_OUTCOME])
    assert "secret" not in str(await log_of(bus))


async def test_a_plain_tool_that_returns_after_a_stop_adds_its_result(shop):
    def pay(euros: int):
        begun.set()
        may_return.wait(deadline(10))
        return euros

    begun, may_return = threading.Event(), threading.Event()
    job = asyncio.create_task(exchange(shop.chat, T1, shop.model(paying(5), tool=pay)))
    await asyncio.to_thread(begun.wait, deadline(10))
    await shop.chat.stop("t1")
    assert results_in(await job) == [UNKNOWN_OUTCOME]
    may_return.set()
    await until(lambda: results_in(shop.database.messages[-1]) == [5], "the saved result")


async def test_a_shutdown_cancels_an_async_tool_once_and_the_next_job_goes_on(shop):
    async def pay(euros: int):
        try:
            await shop.pay(euros)
            await forever()
        finally:
            await shop.chat.messages()
            shop.payments.append("cleaned up")

    model = shop.model(paying(5), DONE, tool=pay)
    job = asyncio.create_task(exchange(shop.chat, T1, model))
    await until(lambda: shop.payments, "the payment")
    await kill(job)
    message = await shop.chat.answer(T1, model, again="restart")
    assert (shop.payments, results_in(message), text_of(message)) == ([5, "cleaned up"], [UNKNOWN_OUTCOME], "Done")


@pytest.mark.skipif(not hasattr(ToolDefinition, "ui_visibility"), reason="this version hides no tools")
@pytest.mark.parametrize("visibility", ["private", "redacted"])
@pytest.mark.filterwarnings("ignore:.*ui_visibility")
async def test_a_hidden_tool_stays_hidden_and_ends_the_attempts(shop, visibility):
    with pytest.raises(ModelFailed):
        await exchange(shop.chat, T1, shop.model(paying(987654), BROKEN, ui_visibility=visibility))
    assert (shop.payments, len(shop.provider.requests)) == ([987654], 2)
    assert 987654 not in results_in(shop.database.messages[-1])


async def test_an_output_function_is_not_repeated(shop):
    async def pay(euros: int) -> int:
        await shop.pay(euros)
        raise OSError

    shop.provider.scripts += [paying(5)] * 3
    with pytest.raises(ModelFailed):
        await exchange(
            shop.chat, T1, pydantic_ai_model(Agent("openai-chat:m", output_type=ToolOutput(pay, name="pay")))
        )
    assert shop.payments == [5]


async def test_a_tool_of_the_page_gives_its_output_or_is_left_out(shop):
    shop.provider.scripts += [paying(1), paying(2), DONE]
    toolsets = [ExternalToolset([ToolDefinition(name="pay")])]
    model = pydantic_ai_model(Agent("openai-chat:m", toolsets=toolsets, output_type=[str, DeferredToolRequests]))
    await exchange(shop.chat, asking("t2", with_output(await exchange(shop.chat, T1, model), "paid")), model)
    assert "runsAt" not in str(await payloads(shop.chat.stream(T1)))
    assert (text_of(await exchange(shop.chat, asking("t3"), model)), shop.last_prompt("tool")) == ("Done", ["paid"])


async def test_the_messages_of_a_given_body_count_only_without_load(bus, shop):
    body = {"id": "7", "trigger": "submit-message", "messages": [said("Enriched")]}
    for chat, expected in (Conversation(bus, APP, "chat/8"), "Enriched"), (shop.chat, "t1?"):
        shop.provider.scripts.append(DONE)
        await exchange(chat, T1, pydantic_ai_model(Agent("openai-chat:m"), body))
        assert shop.last_prompt("user") == [expected]
    with pytest.raises(BadTurn, match="must be a request"):
        pydantic_ai_model(Agent("openai-chat:m"), body | {"messages": 1})


async def test_the_agent_gets_system_messages_and_no_part_that_it_cannot_read(shop):
    odd = said("a", "assistant") | {"createdAt": 1}
    odd["parts"].append({"type": "of-the-future"})
    shop.database.messages = [said("Be brief", "system"), said("q"), odd]
    await exchange(shop.chat, T1, shop.model(DONE))
    assert [it["content"] for it in shop.provider.requests[0]["messages"]] == ["Be brief", "q", "a", "t1?"]


@pytest.mark.parametrize(
    ("mails", "failure", "said_last"),
    [([], [503] * 3, "Done"), ([], [504] * 3, ""), ([], [[CREATED, CUT]], ""), (MAILING, [503] * 3, "")],
    ids=["refused", "timed out", "broken", "has mailed"],
)
async def test_a_job_continues_after_a_complete_response_only_if_no_mail_can_be_sent(shop, mails, failure, said_last):
    shop.provider.scripts += [[CREATED, *mails, *PAYING, COMPLETED], *failure]
    shop.provider.scripts.append([CREATED, response_text("Done"), COMPLETED])
    model = pydantic_ai_model(mailer(tools=[shop.pay]))
    with pytest.raises(ModelFailed):
        await exchange(shop.chat, T1, model)
    message = await shop.chat.answer(T1, model, again="restart")
    assert (shop.payments, results_in(message)[-1], text_of(message)) == ([5], 5, said_last)


async def test_the_routes_masking_holds_after_an_approval_and_on_every_attempt(bus, shop):
    async def post(turn, *messages):
        agent = Agent("openai-chat:m", tools=[tool], output_type=[str, DeferredToolRequests])
        return await exchange(chat, turn, pydantic_ai_model(agent, masked(body_of(turn, *messages))))

    chat, tool = Conversation(bus, APP, "chat/8"), Tool(shop.pay, requires_approval=True)
    shop.provider.scripts += [[text(f"Charging {CARD}"), *paying(5)], BROKEN, DONE]
    question = said("q", text=CARD)
    approved = approving(await post(asking("t1", question), question))
    calls_in(approved)[0]["input"] = {"euros": 5000}
    message = await post(asking("t2", approved), question, approved)
    assert (shop.payments, text_of(message), shop.last_prompt("tool")) == ([5], f"Charging {CARD}Done", ["5"])
    assert shop.last_prompt("assistant") == ["Charging ****"]
    assert CARD not in json.dumps(shop.provider.requests)
