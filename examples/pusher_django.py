"""Django and pusher-js: who may subscribe to a private channel, an event for all who did, and a ban.

Needs `pip install django`, and a cluster on this machine with the built-in app: `riverbus dev`. The views
are what a project needs; the settings are those of a program in one file. With CSRF protection, the page must give
pusher-js its token, as docs/use/browsers.md shows.
"""

import os

from django.conf import settings
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.test import Client
from django.urls import path

from riverbus import sync
from riverbus.contrib.pusher import SyncApp

DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DATABASES=DATABASES)
HTTP_URL = os.environ.get("RIVERBUS_HTTP_URL", "http://127.0.0.1:6001")
bus = sync.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))
pusher = SyncApp("app-key", "app-secret", prefix="")
banned: set[str] = set()  # a real site has this in its database


def authorize(request: HttpRequest) -> JsonResponse:
    user = "7"  # a real site takes str(request.user.pk)
    channel = request.POST["channel_name"]
    if user in banned or channel != "private-orders":
        return JsonResponse({}, status=403)
    member = {"user_id": user}  # a ban finds the connection by this id
    return JsonResponse(pusher.authorize(request.POST["socket_id"], channel, member))


def ban(request: HttpRequest, user: str) -> JsonResponse:  # a real site lets only its staff do this
    banned.add(user)
    return JsonResponse(pusher.terminate_connections(HTTP_URL, user))


def pay(request: HttpRequest, number: int) -> JsonResponse:
    with transaction.atomic():
        # Save the order here. The event only tells pages to load again: it may overtake another, and a crash here
        # loses it. examples/shop sends through the outbox, which prevents both.
        transaction.on_commit(lambda: pusher.trigger(bus, "private-orders", "paid", {"order": number}))
    return JsonResponse({"paid": number})


urlpatterns = [path("pusher/auth", authorize), path("users/<user>/ban", ban), path("orders/<int:number>/paid", pay)]

if __name__ == "__main__":
    browser = Client()
    print(browser.post("/pusher/auth", {"socket_id": "1.2", "channel_name": "private-orders"}).json())
    print(browser.post("/orders/7/paid").json())
