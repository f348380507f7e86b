"""FastAPI and pusher-js: who may subscribe to a private channel, an event for all who did, and a ban.

Needs `pip install fastapi python-multipart httpx2`, and a cluster on this machine with the built-in app:
`riverbus dev`. In production it runs under uvicorn, and pusher-js knows its address as `channelAuthorization`.
"""

import os
from typing import Annotated

from fastapi import Depends, FastAPI, Form, HTTPException
from fastapi.testclient import TestClient

import riverbus
from riverbus.contrib.pusher import App

HTTP_URL = os.environ.get("RIVERBUS_HTTP_URL", "http://127.0.0.1:6001")
bus = riverbus.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))
pusher = App("app-key", "app-secret", prefix="")
banned: set[str] = set()  # a real site has this in its database
app = FastAPI()


def current_user() -> str:
    return "7"  # a real site takes the user from its session


@app.post("/pusher/auth")
async def authorize(
    socket_id: Annotated[str, Form()], channel_name: Annotated[str, Form()], user: Annotated[str, Depends(current_user)]
) -> dict[str, str]:
    if user in banned or channel_name != "private-orders":
        raise HTTPException(403)
    return pusher.authorize(socket_id, channel_name, {"user_id": user})  # a ban finds the connection by this id


@app.post("/users/{user}/ban")  # a real site lets only its staff do this
async def ban(user: str) -> dict[str, str]:
    banned.add(user)
    return await pusher.terminate_connections(HTTP_URL, user)


@app.post("/orders/{number}/paid")
async def pay(number: int) -> str:
    return str(await pusher.trigger(bus, "private-orders", "paid", {"order": number}))


if __name__ == "__main__":
    with TestClient(app) as browser:
        print(browser.post("/pusher/auth", data={"socket_id": "1.2", "channel_name": "private-orders"}).json())
        print("the event's id:", browser.post("/orders/7/paid").json())
