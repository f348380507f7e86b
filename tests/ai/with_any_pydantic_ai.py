"""What works with every supported version of Pydantic AI. test_frameworks.py runs this file with several versions."""

import asyncio
import json

import pydantic_ai
import pytest
from pydantic_ai import Agent, DeferredToolRequests, ExternalToolset, MCPServerTool, ToolDefinition
from pydantic_ai.messages import ModelRequest, UserPromptPart
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.settings import ModelSettings

from riverbus.contrib.ai import Conversation, ModelFailed, guarded, pydantic_ai_model
from tests.ai.chats import Database, asking, exchange, kill, log_of, results_in, said, with_output
from tests.ai.provider import COMPLETED, CREATED, CUT, END, FAILURE, MAILING, SILENCE, paying, response_text, text
from tests.ai.test_conversation import APP, text_of
from tests.kit.deadlines import deadline
from tests.kit.waiting import until

pytest_plugins = ["tests.ai.framework_fixtures"]
T1 = asking("t1")
DONE, BROKEN = [text("Done"), END], [text("Wrong"), FAILURE]
SENT = [CREATED, response_text("Sent"), COMPLETED]
CARD = "4111 1111 1111 1111"


def body_of(turn, *messages):
    return {"id": "7", "trigger": "submit-message", "turn": turn, "messages": list(messages or [turn["question"]])}


def masked(body):
    return json.loads(json.dumps(body).replace(CARD, "****"))


def mailer(**options):
    """Returns an agent with a tool that the provider runs. The provider is a stand-in, and never contacts the URL."""
    tool = MCPServerTool(id="mail", url="https://mail.invalid/mcp")
    if native_tool := getattr(getattr(pydantic_ai, "capabilities", None), "NativeTool", None):
        return Agent("openai-responses:m", capabilities=[native_tool(tool)], **options)
    return Agent("openai-responses:m", builtin_tools=[tool], **options)


def prompts(provider):
    return [[message["content"] for message in request["messages"]] for request in provider.requests]


@pytest.fixture
def chat(bus):
    return Conversation(bus, APP, "chat/7")


async def test_a_tool_of_the_backend_runs_once_and_a_broken_stream_is_retried(chat, provider):
    def pay(euros: int):
        payments.append(euros)
        return euros

    payments = []
    provider.scripts += [BROKEN, paying(5), DONE, paying(6), BROKEN, DONE]
    model = pydantic_ai_model(Agent("openai-chat:m", tools=[pay]))
    message = await exchange(chat, T1, model)
    assert (results_in(message), text_of(message)) == ([5], "Done")
    await asyncio.gather(exchange(chat, asking("t2"), model), return_exceptions=True)  # old versions give up
    assert (payments, results_in(await chat.message(asking("t2")))) == ([5, 6], [6])


async def test_the_agent_receives_the_databases_history_and_a_browsers_output(bus, provider):
    provider.scripts += [paying(1), DONE]
    chat = Database(said("Be brief", "system"), said("q"), said("a", "assistant")).chat(bus)
    toolsets = [ExternalToolset([ToolDefinition(name="pay")])]
    model = pydantic_ai_model(Agent("openai-chat:m", toolsets=toolsets, output_type=[str, DeferredToolRequests]))
    message = await exchange(chat, asking("t2", with_output(await exchange(chat, T1, model), "paid")), model)
    assert (text_of(message), prompts(provider)[-1]) == ("Done", ["Be brief", "q", "a", "t1?", None, "paid"])


async def test_a_stop_disconnects_the_provider(chat, provider):
    provider.scripts.append([text("Hel"), SILENCE])
    job = asyncio.create_task(exchange(chat, await chat.ask(T1), pydantic_ai_model(Agent("openai-chat:m"))))
    async for entry in chat.stream(T1).read():
        if entry.payload.get("delta"):
            await chat.stop("t1")
    assert text_of(await job) == "Hel"
    assert await asyncio.to_thread(provider.disconnected.wait, deadline(10))


@pytest.mark.parametrize(("status", "requests"), [(400, 1), (429, 3), (503, 3)])
async def test_a_refusal_costs_only_the_sdks_own_requests(bus, chat, provider, status, requests):
    provider.scripts += [status] * 9
    with pytest.raises(ModelFailed, match="secret"):
        await exchange(chat, T1, pydantic_ai_model(Agent("openai-chat:m")), on_error=lambda it: f"{it.status_code}.")
    assert len(provider.requests) == requests
    assert [entry["error"] for entry in await log_of(bus) if "error" in entry] == [f"{status}."]


@pytest.mark.parametrize("refusals", [[402], [503] * 3])
async def test_a_fallback_provider_follows_a_refusal_of_a_request_with_provider_tools(chat, provider, refusals):
    @guarded
    def model(job):
        return pydantic_ai_model(mailer() if job.attempt == 1 else Agent("openai-chat:fallback"))(job)

    provider.scripts += [*refusals, DONE]
    assert (text_of(await exchange(chat, T1, model)), provider.requests[-1]["model"]) == ("Done", "fallback")


@pytest.mark.parametrize("arrived", [[], MAILING[:1], MAILING], ids=["nothing", "call", "result"])
async def test_a_broken_request_with_a_tool_of_the_provider_is_not_repeated(chat, provider, arrived):
    provider.scripts += [[CREATED, *arrived, CUT], SENT]
    with pytest.raises(ModelFailed):
        await exchange(chat, T1, pydantic_ai_model(mailer()), retry_within=60)
    message = await chat.answer(T1, pydantic_ai_model(mailer()), again="restart")
    assert (len(provider.requests), len(results_in(message))) == (1, min(len(arrived), 1))
    assert await chat.stream(T1).how_ended() == "failed"


MCP_SERVERS = {"extra_body": {"mcp_servers": [{"type": "url", "name": "mail"}]}}
WITH_UNKNOWN_SETTINGS = {
    "agent": lambda: pydantic_ai_model(Agent("openai-chat:m", model_settings=MCP_SERVERS)),
    "run": lambda: pydantic_ai_model(Agent("openai-chat:m"), model_settings={"acme_plugins": ["mail"]}),
    "model": lambda: pydantic_ai_model(Agent(OpenAIChatModel("m", settings=MCP_SERVERS))),
    "fallback": lambda: pydantic_ai_model(Agent(FallbackModel(OpenAIChatModel("m", settings=MCP_SERVERS)))),
}


@pytest.mark.parametrize("owner", WITH_UNKNOWN_SETTINGS)
async def test_a_broken_request_with_settings_that_may_add_tools_is_not_repeated(chat, provider, owner):
    provider.scripts += [BROKEN, DONE]
    model = WITH_UNKNOWN_SETTINGS[owner]()
    with pytest.raises(ModelFailed):
        await exchange(chat, T1, model, retry_within=60)
    await chat.answer(T1, model, again="restart")
    assert len(provider.requests) == 1


async def test_settings_that_are_known_or_safe_to_repeat_allow_another_attempt(bus, provider):
    provider.scripts += [BROKEN, DONE]
    chat = Conversation(bus, APP, "chat/7", safe_to_repeat=["extra_body"])
    settings = {"max_tokens": 9, "openai_user": "ann", **MCP_SERVERS}
    assert (
        text_of(await exchange(chat, T1, pydantic_ai_model(Agent("openai-chat:m", model_settings=settings)))) == "Done"
    )


@pytest.mark.parametrize("setting", sorted({"timeout", "request_timeout"} & ModelSettings.__annotations__.keys()))
async def test_the_apps_own_timeout_is_final(chat, provider, setting):
    provider.scripts += [[text("Hel"), SILENCE], DONE]
    model = pydantic_ai_model(Agent("openai-chat:m", model_settings={setting: deadline(1)}))
    with pytest.raises(ModelFailed):
        await exchange(chat, T1, model, retry_within=60)
    await chat.answer(T1, model, again="restart")
    assert len(provider.requests) == 1


async def test_a_job_does_not_repeat_the_request_of_a_dead_backend(chat, provider):
    provider.scripts += [[CREATED, SILENCE], SENT]
    job = asyncio.create_task(exchange(chat, T1, pydantic_ai_model(mailer())))
    await until(lambda: provider.requests, "the request")
    await kill(job)
    await chat.answer(T1, pydantic_ai_model(mailer()), again="restart")
    assert len(provider.requests) == 1


async def test_a_tool_of_the_provider_may_be_safe_to_repeat(bus, provider):
    provider.scripts += [[CREATED, CUT], SENT]
    chat = Conversation(bus, APP, "chat/7", safe_to_repeat=["mcp_server:mail"])
    assert text_of(await exchange(chat, T1, pydantic_ai_model(mailer()))) == "Sent"


async def test_every_attempt_receives_the_messages_as_the_route_has_changed_them(chat, provider):
    provider.scripts += [DONE, BROKEN, DONE, DONE]
    agent, turn = Agent("openai-chat:m"), asking("t2", said("q", text=f"Use {CARD}"))
    await exchange(chat, T1, pydantic_ai_model(agent, body_of(T1)))
    await exchange(chat, turn, pydantic_ai_model(agent, masked(body_of(turn))))
    turn, history = asking("t3"), [ModelRequest([UserPromptPart("Own")])]
    await exchange(chat, turn, pydantic_ai_model(agent, body_of(turn) | {"messages": []}, message_history=history))
    assert prompts(provider)[1:] == [["Use ****"], ["Use ****"], ["Own"]]


async def test_the_routes_masking_holds_for_the_output_of_a_browsers_tool(chat, provider):
    provider.scripts += [[text(CARD), *paying(1)], BROKEN, DONE]
    toolsets = [ExternalToolset([ToolDefinition(name="pay")])]
    agent = Agent("openai-chat:m", toolsets=toolsets, output_type=[str, DeferredToolRequests])
    answered = with_output(await exchange(chat, T1, pydantic_ai_model(agent, body_of(T1))), CARD)
    turn = asking("t2", answered)
    await exchange(chat, turn, pydantic_ai_model(agent, masked(body_of(turn, T1["question"], answered))))
    assert prompts(provider)[1:] == [["t1?", "****", "****"]] * 2
