"""Starlette and pusher-js: who is in a presence channel, an event for all of them, and a ban.

Needs `pip install starlette python-multipart httpx2`, and a cluster on this machine with the built-in app:
`riverbus dev`. In production it runs under uvicorn, and pusher-js knows its address as `channelAuthorization`.
"""

import os

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.testclient import TestClient

import riverbus
from riverbus.contrib.pusher import App

HTTP_URL = os.environ.get("RIVERBUS_HTTP_URL", "http://127.0.0.1:6001")
bus = riverbus.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))
pusher = App("app-key", "app-secret", prefix="")
banned: set[str] = set()  # a real site has this in its database


async def authorize(request: Request) -> Response:
    form = await request.form()
    user = {"user_id": "7", "user_info": {"name": "Ann"}}  # the logged-in user, as other members see her
    if user["user_id"] in banned or form["channel_name"] != "presence-lobby":
        return Response(status_code=403)
    return JSONResponse(pusher.authorize(str(form["socket_id"]), str(form["channel_name"]), user))


async def ban(request: Request) -> Response:  # a real site lets only its staff do this
    user = request.path_params["user"]
    banned.add(user)
    return JSONResponse(await pusher.terminate_connections(HTTP_URL, user))


async def greet(request: Request) -> Response:
    return JSONResponse(str(await pusher.trigger(bus, "presence-lobby", "greeting", "hello")))


app = Starlette(
    routes=[
        Route("/pusher/auth", authorize, methods=["POST"]),
        Route("/users/{user}/ban", ban, methods=["POST"]),
        Route("/greet", greet, methods=["POST"]),
    ]
)

if __name__ == "__main__":
    with TestClient(app) as browser:
        print(browser.post("/pusher/auth", data={"socket_id": "1.2", "channel_name": "presence-lobby"}).json())
        print("the event's id:", browser.post("/greet").json())
