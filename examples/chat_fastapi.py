"""A chat in FastAPI, by server-sent events and by WebSocket. Any number of these servers share its rooms.

Needs `pip install . fastapi uvicorn websockets` in a clone, and a node: `riverbus serve`. Run it, and open
http://127.0.0.1:8000 twice. A browser that was disconnected gets what it missed: it sends the last id that it has seen.
"""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from typing import Annotated

import uvicorn
from fastapi import Body, FastAPI, Header, Request, WebSocket
from fastapi.responses import HTMLResponse, JSONResponse, StreamingResponse

import riverbus

bus = riverbus.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))
hub = bus.hub()  # all browsers of this server share its connection
app = FastAPI()


@app.exception_handler(riverbus.Unavailable)
async def unavailable(request: Request, error: riverbus.Unavailable) -> JSONResponse:
    return JSONResponse({"error": error.reason}, 503, {"Retry-After": "1"})


@app.exception_handler(ValueError)
async def bad_request(request: Request, error: ValueError) -> JSONResponse:
    """A browser has sent an id that is none, or a name or text that is too long."""
    return JSONResponse({"error": str(error)}, 400)


@app.post("/rooms/{room}")
async def say(room: str, text: Annotated[str, Body()]) -> str:
    return str(await bus.publish(f"room {room}", text))


@app.get("/rooms/{room}/events")
async def events(room: str, last_event_id: Annotated[str, Header()] = "0-0") -> StreamingResponse:
    messages = hub.subscribe(f"room {room}", since=last_event_id, on_gap=print)  # a chat can miss old lines

    async def stream() -> AsyncIterator[str]:
        async with messages:
            async for message in messages:
                yield f"id: {message.id}\ndata: {json.dumps(message.payload.decode())}\n\n"

    return StreamingResponse(stream(), media_type="text/event-stream")


@app.websocket("/rooms/{room}/socket")
async def socket(browser: WebSocket, room: str, since: str = "0-0") -> None:
    messages = hub.subscribe(f"room {room}", since=since, on_gap=print)
    await browser.accept()

    async def send() -> None:
        async with messages:
            async for message in messages:
                await browser.send_json({"id": str(message.id), "text": message.payload.decode()})

    async def receive() -> None:
        async for text in browser.iter_text():
            await bus.publish(f"room {room}", text)

    tasks = [asyncio.create_task(send()), asyncio.create_task(receive())]
    try:  # if one of them fails, the socket closes, and the browser connects again
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()


@app.get("/")
async def index() -> HTMLResponse:
    return HTMLResponse(HTML)


HTML = """<!doctype html>
<title>Chat</title>
<form><input autofocus placeholder="Say something"></form>
<ul></ul>
<script>
  const [form, input, list] = ["form", "input", "ul"].map(name => document.querySelector(name));
  form.onsubmit = async event => {
    event.preventDefault();
    const answer = await fetch("/rooms/lobby", {
      method: "POST", headers: {"Content-Type": "application/json"}, body: JSON.stringify(input.value)
    });
    if (answer.ok) input.value = "";
  };
  new EventSource("/rooms/lobby/events").onmessage = event => {
    list.append(Object.assign(document.createElement("li"), {textContent: JSON.parse(event.data)}));
  };
</script>"""

if __name__ == "__main__":
    uvicorn.run(app, port=int(os.environ.get("PORT", "8000")), timeout_graceful_shutdown=1)
