"""The real AI frameworks, at a stand-in provider. test_frameworks.py runs this file."""

import asyncio
import json
import runpy
from contextlib import aclosing

import agents
import httpx2
import openai
import pydantic
import pydantic_ai
import pytest
from ag_ui import core as ag_ui
from ag_ui.encoder import EventEncoder
from anthropic.types import RawContentBlockStartEvent
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessageChunk
from langgraph.graph import MessagesState, StateGraph
from langgraph.types import interrupt
from pydantic_ai.ui.vercel_ai import VercelAIAdapter

import riverbus
from riverbus.contrib.ai import Conversation, SyncConversation, pydantic_ai_model
from tests.ai.provider import CALL, END, FAILURE, SILENCE, text
from tests.ai.test_conversation import APP, TURN, text_of
from tests.ai.test_stop import stop_while_silent
from tests.docs.guides import block
from tests.kit.deadlines import deadline
from tests.python_client.test_streams import payloads

pytest_plugins = ["tests.ai.framework_fixtures"]
BODY = {"id": "7", "trigger": "submit-message", "messages": [TURN["question"]], "turn": TURN}


@pytest.fixture
def chat(bus):
    return Conversation(bus, APP, "chat/7")


@pytest.fixture
def example(bus, monkeypatch, tmp_path):
    monkeypatch.setenv("DATABASE", str(tmp_path / "chat.sqlite3"))
    monkeypatch.setattr(riverbus, "connect", lambda url: bus)
    return runpy.run_path("examples/chat/backend.py")


def client_of(api):
    return httpx2.AsyncClient(transport=httpx2.ASGITransport(api), base_url="http://127.0.0.1")


async def piped(bus, model):
    async with bus.stream("a").writer() as answer:
        await answer.pipe(model)
    return await payloads(bus.stream("a"))


async def test_the_example_retries_a_failing_provider_and_starts_no_second_model(example, chat, provider):
    provider.scripts += [[text("Wrong"), FAILURE], [CALL], [text("Sun"), text("ny"), END]]
    async with client_of(example["api"]) as page:
        assert (await page.get("/api/chat/7")).json()["url"].endswith("/streams/app-key/chat/7")
        for body, status in (BODY, 202), (BODY, 202), (BODY | {"turn": 1}, 400):
            assert (await page.post("/api/chat/7", json=body)).status_code == status
    message = await chat.message(TURN)
    assert [part["type"] for part in message["parts"]] == ["step-start", "tool-weather", "step-start", "text"]
    assert message["parts"][1]["output"]["city"] == "Oslo"
    assert (text_of(message), len(provider.requests)) == ("Sunny", 3)


@pytest.mark.parametrize(("script", "last"), [([], "text-delta"), ([CALL], "tool-input-delta")])
async def test_a_stop_ends_pydantic_ai_and_the_chat_goes_on_from_its_message(example, chat, provider, script, last):
    provider.scripts += [[text("Hel"), *script, SILENCE], [text("Again"), END]]
    job = asyncio.create_task(chat.answer(await chat.ask(TURN), pydantic_ai_model(example["agent"], BODY)))
    async for entry in chat.stream(TURN).read():
        if entry.payload["type"] == last:
            await chat.stream(TURN).stop()
    assert text_of(await job) == "Hel"
    assert await asyncio.to_thread(provider.disconnected.wait, deadline(5))
    model = pydantic_ai_model(example["agent"], BODY | {"messages": [TURN["question"], await job, TURN["question"]]})
    assert text_of(await chat.answer(await chat.ask(TURN | {"id": "t2"}), model, attempts=1)) == "Again"


async def test_chunks_for_the_ai_sdk_are_those_of_the_adapter(bus, example, provider):
    provider.scripts += [[CALL], [text("Sunny"), END]]
    adapter = VercelAIAdapter(example["agent"], VercelAIAdapter.build_run_input(json.dumps(BODY)), sdk_version=7)
    chunks = [chunk async for chunk in adapter.run_stream()]
    assert chunks[-1].encode(7) == "[DONE]"
    assert await piped(bus, chunks) == [json.loads(chunk.encode(7)) for chunk in chunks[:-1]]


async def test_events_of_pydantic_ai_are_those_of_pydantic(bus, example, provider):
    provider.scripts += [[CALL], [text("Sun"), text("ny"), END]]
    async with example["agent"].run_stream_events("Hi") as run:
        events = [event async for event in run]
    *arrived, last = await piped(bus, events)
    assert arrived == pydantic.TypeAdapter(list[pydantic_ai.AgentStreamEvent]).dump_python(events[:-1], mode="json")
    assert last == {"event_kind": "agent_run_result", "result": {"output": "Sunny"}}


async def test_events_of_ag_ui_are_those_of_its_encoder(bus):
    class Own(ag_ui.TextMessageContentEvent):
        pass

    events = [
        ag_ui.RunStartedEvent(thread_id="t", run_id="r"),
        Own(message_id="m", delta="a"),
        ag_ui.CustomEvent(name="n", value=None),
    ]
    assert await piped(bus, events) == [json.loads(EventEncoder().encode(it).removeprefix("data:")) for it in events]


def without_nulls(value):
    def stated(pairs):
        return {name: each for name, each in pairs if each is not None}

    return json.loads(json.dumps(value), object_pairs_hook=stated)


async def test_events_of_providers_are_what_they_sent(bus, provider):
    provider.scripts += [[text("a"), CALL]]
    start = {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}}
    with openai.OpenAI() as client:
        chunks = list(client.chat.completions.create(model="m", messages=[], stream=True))
    arrived = await piped(bus, [*chunks, RawContentBlockStartEvent.construct(**start)])
    assert without_nulls(arrived) == without_nulls([text("a"), CALL, start])
    assert arrived[1]["choices"][0]["delta"]["content"] is None


@pytest.mark.parametrize("base", [pydantic.BaseModel, openai.BaseModel])
async def test_a_programs_own_model_keeps_its_names_and_defaults(bus, base):
    class Own(base):
        user_id: int | None = pydantic.Field(None, alias="userId")

    assert await piped(bus, [Own()]) == [{"user_id": None}]


async def test_messages_and_interrupts_of_langgraph_arrive(bus):
    model = GenericFakeChatModel(messages=iter(["Hello"]))
    steps = [("say", lambda state: {"messages": model.invoke("Hi")}), ("ask", lambda state: interrupt("Sure?"))]
    graph = StateGraph(MessagesState).add_sequence(steps).set_entry_point("say").compile()
    events = graph.astream({"messages": []}, stream_mode=["messages", "updates"])
    (token, metadata), update, paused = (data for _, data in await piped(bus, events))
    assert (token["type"], AIMessageChunk(**token).content) == ("AIMessageChunk", "Hello")
    assert (metadata["langgraph_node"], update["say"]["messages"]["type"]) == ("say", "ai")
    assert paused["__interrupt__"][0]["value"] == "Sure?"


@pytest.fixture
async def agent(provider):
    @agents.function_tool
    async def weather(context: agents.RunContextWrapper, city: str) -> str:
        context.context.append(city)
        return "sunny"

    agents.set_tracing_disabled(True)
    provider.scripts += [[text("Wait"), CALL], [text("Sunny"), END]]
    async with openai.AsyncOpenAI() as client:
        model = agents.OpenAIChatCompletionsModel("m", client)
        yield agents.Agent("guide", instructions="secret", tools=[weather], model=model)


async def test_events_of_openai_agents_arrive_without_the_instructions(bus, agent):
    events = await piped(bus, agents.Runner.run_streamed(agent, "Hi", context=[]).stream_events())
    assert events[0] == {"type": "agent_updated_stream_event", "new_agent": {"name": "guide"}}
    assert [event["item"]["output"] for event in events if event.get("name") == "tool_output"] == ["sunny"]
    assert "secret" not in json.dumps(events)


@pytest.mark.parametrize("first", ["append", "append, with aclosing", "the wrapper's wait", "the block"])
async def test_openai_agents_calls_no_tool_whoever_meets_the_stop_first(bus, agent, first):
    async def wrapper(events):
        async for event in events:
            answer._sender.fail(riverbus.StreamStopped())  # as the reply to a batch does
            if first == "the wrapper's wait":
                await asyncio.Event().wait()
            yield event.type

    async def closing(events):
        async with aclosing(events):
            async for kind in wrapper(events):
                yield kind

    calls = []
    async with bus.stream("a").writer() as answer:
        if first == "the block":
            await bus.stream("a").stop()
            await answer.wait_stopped()
        run = agents.Runner.run_streamed(agent, "Hi", context=calls)
        task = run.run_loop_task
        await answer.pipe((closing if "aclosing" in first else wrapper)(run.stream_events()))
    await asyncio.wait([task])
    assert calls == []


async def test_a_stop_spares_a_run_whose_events_are_not_piped(bus, agent):
    async def model():
        answer._sender.fail(riverbus.StreamStopped())
        yield audit.is_complete

    async with bus.stream("a").writer() as answer:
        audit = agents.Runner.run_streamed(agent, "Hi", context=[])
        await answer.pipe(model())
    async for _ in audit.stream_events():
        pass
    assert audit.final_output == "Sunny"


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_the_sync_pipe_disconnects_from_a_silent_openai(provider, is_wrapped):
    provider.scripts += [[text("Hel"), SILENCE]]
    with openai.OpenAI() as client:
        chunks = client.chat.completions.create(model="m", messages=[], stream=True)
        if is_wrapped:
            stop_while_silent((chunk.id for chunk in chunks), on_stop=chunks.close)
        else:
            stop_while_silent(chunks)
        assert provider.disconnected.wait(deadline(5))


def program_of(source):
    names = {}
    exec(source, names)  # noqa: S102 - the guide's own text
    return names


async def test_the_routes_of_the_guide(bus, chat, provider, monkeypatch):
    provider.scripts += [[text("Hello"), END]]
    monkeypatch.setattr(riverbus, "connect", lambda url: bus)
    async with client_of(program_of(block("ai-python", "FastAPI"))["api"]) as page:
        assert (await page.get("/api/chat/7")).json().keys() == {"url", "token", "version", "messages", "saved"}
        assert [(await page.post("/api/chat/7", json=body)).status_code for body in ({}, BODY)] == [400, 202]
        assert text_of(await chat.message(TURN)) == "Hello"
        assert (await page.delete("/api/chat/7")).status_code == 204
        assert (await page.get("/api/chat/7")).json()["messages"] == []


def test_the_job_of_the_guide_may_be_delivered_twice(provider, monkeypatch):
    provider.scripts += [[text("Hello"), END]]
    with riverbus.sync.embedded() as bus:
        monkeypatch.setattr(riverbus.sync, "connect", lambda url: bus)
        program = program_of(block("ai-python", "answer_job"))
        SyncConversation(bus, APP, "chat/7").ask(TURN)
        for _ in range(2):
            program["answer_job"]("7", BODY)
    assert (text_of(program["database"]["7"][-1]), len(provider.requests)) == ("Hello", 1)
