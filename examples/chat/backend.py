"""The chat's backend in Python, with FastAPI and Pydantic AI. It needs a node (`riverbus dev`) and the built page.

    pip install . fastapi uvicorn 'pydantic-ai-slim[openai]'
    OPENAI_API_KEY=... python examples/chat/backend.py

After `make setup .venv-clients/.ai`, this runs it with locked versions:

    PYTHONPATH=.venv-clients/ai .venv/bin/python examples/chat/backend.py

OPENAI_BASE_URL and MODEL choose another model with OpenAI's API.
"""

from os import environ
from pathlib import Path

import uvicorn
from fastapi import FastAPI
from fastapi.responses import PlainTextResponse
from fastapi.staticfiles import StaticFiles
from pydantic_ai import Agent
from pydantic_ai.models.openai import OpenAIChatModel

import riverbus
from riverbus.contrib.ai import BadTurn, Conversation, pydantic_ai_model
from riverbus.contrib.pusher import App

KEY = environ.get("RIVERBUS_APP_KEY", "app-key")
STREAMS = environ.get("RIVERBUS_STREAMS", f"http://127.0.0.1:6001/streams/{KEY}")
PUBLIC_STREAMS = environ.get("RIVERBUS_PUBLIC_STREAMS", STREAMS)
LEASE = float(environ.get("LEASE", "20"))

agent = Agent(OpenAIChatModel(environ.get("MODEL", "gpt-4o-mini")))
api = FastAPI(exception_handlers={BadTurn: lambda _, error: PlainTextResponse(str(error), 400)})


@agent.tool_plain
async def weather(city: str) -> dict:
    """Returns the weather in a city."""
    return {"city": city, "celsius": 21, "sky": "sunny"}


bus = riverbus.connect(environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))
app = App(KEY, environ.get("RIVERBUS_APP_SECRET", "app-secret"), prefix=environ.get("RIVERBUS_APP_PREFIX", ""))


@api.get("/api/chat/{chat_id}")  # in both routes, first check that the chat is this user's
async def open_chat(chat_id: str) -> dict:
    user = "7"  # take it from your session: a ban finds the reader by it
    return await Conversation(bus, app, f"chat/{chat_id}").open(PUBLIC_STREAMS, user=user)


@api.post("/api/chat/{chat_id}", status_code=202)
async def ask(chat_id: str, body: dict) -> None:
    chat = Conversation(bus, app, f"chat/{chat_id}")
    await chat.start(body.get("turn"), pydantic_ai_model(agent, body), lease=LEASE)


if __name__ == "__main__":
    api.mount("/", StaticFiles(directory=Path(__file__).parent / "dist", html=True))
    uvicorn.run(api, port=int(environ.get("PORT", "8000")), timeout_graceful_shutdown=1)
