"""However a framework calls `trigger`, the event is sent or the mistake is reported."""

import asyncio
import gc
import inspect
from unittest import mock

import pytest
from asgiref.sync import sync_to_async
from starlette.background import BackgroundTask

import riverbus
from riverbus.contrib.pusher import App, SyncApp

APP, SYNC_APP = (kind("key", "secret", prefix="") for kind in (App, SyncApp))
EVENT = "orders", "paid", 7


@pytest.fixture
async def bus():
    async with riverbus.embedded() as bus:
        yield bus


async def test_a_sync_app_in_a_background_task_and_in_sync_to_async():
    with riverbus.sync.embedded() as bus:
        await BackgroundTask(SYNC_APP.trigger, bus, *EVENT)()
        await sync_to_async(SYNC_APP.trigger, thread_sensitive=False)(bus, *EVENT)
        assert bus.length("orders") == 2


async def test_an_async_app_in_a_background_task(bus):
    assert inspect.iscoroutinefunction(APP.trigger)
    await BackgroundTask(APP.trigger, bus, *EVENT)()
    assert await bus.length("orders") == 1
    with pytest.raises(ValueError, match="channel must"):
        await BackgroundTask(APP.trigger, bus, "no name", "paid", 7)()


def test_a_sync_bus_is_rejected_without_an_await():
    with riverbus.sync.embedded() as bus:
        with pytest.raises(TypeError, match="use SyncApp"):
            APP.trigger(bus, *EVENT)
        with pytest.raises(TypeError, match="use SyncApp"):
            APP.trigger(bus=bus, channel="orders", event="paid", data=7)
        assert bus.length("orders") == 0


async def test_a_thread_that_drops_the_coroutine_is_warned(bus):
    def forget():
        APP.trigger(bus, *EVENT)
        gc.collect()

    with pytest.warns(RuntimeWarning, match="'App.trigger' was never awaited"):
        await asyncio.to_thread(forget)
    assert await bus.length("orders") == 0


@pytest.mark.parametrize("make", [mock.Mock, lambda kind: mock.create_autospec(kind, instance=True)])
async def test_a_mock_of_the_class_has_an_async_trigger(make):
    app = make(App)
    await app.trigger(None, *EVENT)
    app.trigger.assert_awaited_once_with(None, *EVENT)
