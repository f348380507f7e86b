"""FastAPI and pusher-js: who may subscribe to a private channel, and an event for all who did.

Needs `pip install fastapi python-multipart httpx`, and a node: `riverbus serve`. It uses the built-in app of nodes on
this machine. In production it runs under uvicorn, and pusher-js knows its address as `channelAuthorization`.
"""

import os
from typing import Annotated

from fastapi import FastAPI, Form
from fastapi.testclient import TestClient

import riverbus
from riverbus.contrib.pusher import App

bus = riverbus.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))
pusher = App("app-key", "app-secret", prefix="")
app = FastAPI()


@app.post("/pusher/auth")
async def authorize(socket_id: Annotated[str, Form()], channel_name: Annotated[str, Form()]) -> dict[str, str]:
    return pusher.authorize(socket_id, channel_name)  # first check that this user may subscribe


@app.post("/orders/{number}/paid")
async def pay(number: int) -> str:
    return str(await pusher.trigger(bus, "private-orders", "paid", {"order": number}))


if __name__ == "__main__":
    with TestClient(app) as browser:
        print(browser.post("/pusher/auth", data={"socket_id": "1.2", "channel_name": "private-orders"}).json())
        print("the event's id:", browser.post("/orders/7/paid").json())
