"""Django views that publish and read, without asyncio.

Needs `pip install . django` in a clone, and a node: `riverbus serve`. The client may be used by all threads, and after
the forks of gunicorn and Celery, so one for the whole project is right. The views and the middleware are what a project
needs; the settings are those of a program in one file.
"""

import os
from collections.abc import Callable

from django.conf import settings
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.test import Client
from django.urls import path

import riverbus
from riverbus import sync

bus = sync.connect(os.environ.get("RIVERBUS_URL", "redis://127.0.0.1:6380"))


def order(request: HttpRequest, number: int) -> JsonResponse:
    """The key makes it safe to send the form twice: there is one message for each order."""
    message_id = bus.publish("orders", f"order {number}", key=f"order {number}")
    return JsonResponse({"id": str(message_id)})


def newest_orders(request: HttpRequest) -> JsonResponse:
    found = bus.history("orders", limit=10, reverse=True)
    return JsonResponse({"orders": [message.payload.decode() for message in found]})


class BusMiddleware:
    """Answers 503 where the bus can't take a message now."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        return self.get_response(request)

    def process_exception(self, request: HttpRequest, error: Exception) -> HttpResponse | None:
        if isinstance(error, riverbus.Unavailable):
            return JsonResponse({"error": error.reason}, status=503, headers={"Retry-After": "1"})
        return None


urlpatterns = [path("orders/<int:number>", order), path("orders", newest_orders)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=[f"{__name__}.BusMiddleware"])

if __name__ == "__main__":
    browser = Client()
    first, again = browser.post("/orders/7").json(), browser.post("/orders/7").json()
    print("sent twice, published once:", first == again)
    print(browser.get("/orders").json())
