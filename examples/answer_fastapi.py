"""An AI answer that survives a reload and a dead node. The backend writes it to a stream, which browsers read.

Needs `pip install . fastapi uvicorn httpx2` in a clone, and nodes: `make run`. Run it, and open http://127.0.0.1:8000.
It uses the built-in app of `riverbus dev`.

The text is canned, unless MODEL_URL names an OpenAI-compatible API, such as Ollama's http://127.0.0.1:11434/v1.
Then set MODEL to the model's name, and MODEL_KEY if the API needs one.
"""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from typing import Annotated
from uuid import UUID, uuid4

import httpx2
import uvicorn
from fastapi import BackgroundTasks, Body, FastAPI
from fastapi.responses import HTMLResponse

import riverbus
from riverbus.contrib.pusher import App

STREAMS = os.environ.get("RIVERBUS_HTTP_URL", "http://127.0.0.1:6001") + "/streams/app-key"
MODEL_URL = os.environ.get("MODEL_URL", "")
MODEL = os.environ["MODEL"] if MODEL_URL else ""
MODEL_KEY = os.environ.get("MODEL_KEY", "")
CANNED = """This text is canned, and no model is called. The backend adds each word to a stream, and a majority of the
nodes has it on disk before you see it. Reload now, or open this address in another window: the answer is read from its
beginning, and goes on live. Kill a node, and the browser asks another one for the words after the last that it has.
The backend takes no part in that. It only writes, and says who may read."""

bus = riverbus.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380,127.0.0.1:6381,127.0.0.1:6382"))
bus_app = App("app-key", "app-secret", prefix="")
app = FastAPI()


async def real_model(question: str) -> AsyncIterator[str]:
    request = {"model": MODEL, "messages": [{"role": "user", "content": question}], "stream": True}
    headers = {"Authorization": f"Bearer {MODEL_KEY}"} if MODEL_KEY else {}
    async with (
        httpx2.AsyncClient(base_url=MODEL_URL, headers=headers, timeout=300) as client,
        client.stream("POST", "chat/completions", json=request) as response,
    ):
        async for data in data_of(response.raise_for_status()):
            if data == "[DONE]":
                return
            chunk = json.loads(data)
            if chunk.get("error"):
                raise RuntimeError(f"the model has failed: {chunk['error']}")
            for choice in chunk["choices"]:
                if text := choice.get("delta", {}).get("content"):
                    yield text
    raise RuntimeError("the model's response broke off")


async def data_of(events: httpx2.Response) -> AsyncIterator[str]:
    rest = ""
    async for text in events.aiter_text():  # `aiter_lines` would also split at a U+2028 in the model's text
        *lines, rest = (rest + text).split("\n")
        for line in lines:
            if line.startswith("data:"):
                yield line.removeprefix("data:").strip()


async def canned_model(question: str) -> AsyncIterator[str]:
    for word in CANNED.split():
        await asyncio.sleep(0.1)
        yield f"{word} "


def stream_of(answer: UUID) -> riverbus.Stream:
    return bus_app.stream(bus, f"answers/{answer}", ttl=3600)


async def write_answer(stream: riverbus.Stream, question: str) -> None:
    model = real_model if MODEL_URL else canned_model
    async with stream.writer() as answer:  # closes the stream, also if the model fails. A Stop ends the block
        await answer.append({"text": f"{question}\n\n"})
        await answer.pipe({"text": text} async for text in model(question))


@app.post("/answers")
async def ask(question: Annotated[str, Body(max_length=2000)], later: BackgroundTasks) -> UUID:
    answer = uuid4()
    stream = stream_of(answer)
    await stream.create()  # the browser may ask for it before the task has begun
    later.add_task(write_answer, stream, question)
    return answer


@app.post("/answers/{answer}/stop")
async def stop(answer: UUID) -> None:
    await stream_of(answer).stop()  # first check that it is this user's


@app.get("/answers/{answer}")
async def stream_url(answer: UUID) -> str:
    name = f"answers/{answer}"
    user = "7"  # a real site takes the user from its session, and checks that the answer is theirs
    return f"{STREAMS}/{name}?token={bus_app.token(user, read=[name])}"


@app.get("/")
async def index() -> HTMLResponse:
    return HTMLResponse(HTML)


HTML = """<!doctype html>
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>An answer</title>
<body style="font: 18px/1.5 system-ui; max-width: 40rem; margin: 2rem auto; padding: 0 1rem">
<form><input aria-label="Question" value="What if I reload?" required> <button>Ask</button>
<button type="button" name="stop" hidden>Stop</button></form>
<p style="white-space: pre-wrap"></p>
<small></small>
<script type="module">
  const [form, input, output, state] = ["form", "input", "p", "small"].map(name => document.querySelector(name));
  form.onsubmit = async event => {
    event.preventDefault();
    const asked = await fetch("/answers", {
      method: "POST", headers: {"Content-Type": "application/json"}, body: JSON.stringify(input.value)
    });
    if (asked.ok) location.search = `answer=${await asked.json()}`;
    else state.textContent = "The question was not taken.";
  };

  const answer = new URLSearchParams(location.search).get("answer");
  if (answer) {
    const route = `/answers/${encodeURIComponent(answer)}`;
    form.stop.hidden = false;
    form.stop.onclick = () => fetch(`${route}/stop`, {method: "POST"});
    const url = await (await fetch(route)).json();
    const source = new EventSource(`${url}&offset=-1&live=sse`);
    source.addEventListener("data", ({data}) => {
      for (const {text, streamError} of JSON.parse(data)) output.append(streamError ? ` (${streamError})` : text);
    });
    source.addEventListener("control", ({data}) => {
      const {streamClosed, streamEnd = "stopped"} = JSON.parse(data);
      if (!streamClosed) return;
      source.close();
      form.stop.hidden = true;
      state.textContent = {complete: "Done.", stopped: "Stopped."}[streamEnd] ?? "The answer is incomplete.";
    });
    source.onopen = () => state.textContent = "";
    source.onerror = () => state.textContent = source.readyState === source.CLOSED ? "Not available." : "Resuming ...";
  }
</script>"""

if __name__ == "__main__":
    uvicorn.run(app, port=int(os.environ.get("PORT", "8000")), timeout_graceful_shutdown=1)
