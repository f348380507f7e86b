"""Django and pusher-js: who may subscribe to a private channel, and an event for all who did.

Needs `pip install django`, and a node: `riverbus serve`. It uses the built-in app of nodes on this machine. The views
are what a project needs; the settings are those of a program in one file.
"""

import os

from asgiref.sync import async_to_sync
from django.conf import settings
from django.http import HttpRequest, JsonResponse
from django.test import Client
from django.urls import path

import riverbus
from riverbus.contrib.pusher import App

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
bus = riverbus.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))
pusher = App("app-key", "app-secret", prefix="")


def authorize(request: HttpRequest) -> JsonResponse:
    return JsonResponse(
        pusher.authorize(request.POST["socket_id"], request.POST["channel_name"])
    )  # check the user first


def pay(request: HttpRequest, number: int) -> JsonResponse:
    event_id = async_to_sync(pusher.trigger)(bus, "private-orders", "paid", {"order": number})
    return JsonResponse({"id": str(event_id)})


urlpatterns = [path("pusher/auth", authorize), path("orders/<int:number>/paid", pay)]

if __name__ == "__main__":
    browser = Client()
    print(browser.post("/pusher/auth", {"socket_id": "1.2", "channel_name": "private-orders"}).json())
    print("the event's id:", browser.post("/orders/7/paid").json()["id"])
