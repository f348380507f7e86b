"""`App.trigger` sends its event once, with either kind of bus, however a framework calls it."""

import asyncio
import inspect
import pickle
from unittest import mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from starlette.background import BackgroundTask

import riverbus
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.contrib.pusher import App
from tests.kit.deadlines import within
from tests.kit.waiting import until

APP = App("key", "secret", prefix="")
EVENT = "orders", "paid", 7


@pytest.fixture(params=["embedded", "socket"])
async def bus(request):
    async with EmbeddedCluster(1) as cluster:
        bus = cluster.connect() if request.param == "embedded" else riverbus.connect(await cluster.listen())
        yield bus
        await bus.close()


async def test_a_sync_bus_in_a_background_task():
    with riverbus.sync.embedded() as bus:
        await BackgroundTask(APP.trigger, bus, *EVENT)()
        assert bus.length("orders") == 1


async def test_a_sync_bus_in_sync_to_async():
    with riverbus.sync.embedded() as bus:
        sent = await sync_to_async(APP.trigger, thread_sensitive=False)(bus, *EVENT)
        assert [each.id for each in bus.history("orders")] == [sent]


async def test_an_async_bus_in_a_background_task(bus):
    await BackgroundTask(APP.trigger, bus, *EVENT)()
    assert await bus.length("orders") == 1
    with pytest.raises(ValueError, match="channel must"):
        await BackgroundTask(APP.trigger, bus, "no name", "paid", 7)()


async def test_an_async_bus_in_another_pool_that_drops_the_result(bus, caplog):
    async with bus:
        await asyncio.to_thread(APP.trigger, bus, *EVENT)
        await until(lambda: bus.length("orders"), "the event is sent")
        await asyncio.to_thread(APP.trigger, bus, "no name", "paid", 7)
        await until(lambda: "channel must" in caplog.text, "the failure is logged")


@pytest.mark.filterwarnings("ignore:async_to_sync was passed")
async def test_a_thread_may_run_the_coroutine(bus):
    def send():
        return [
            asyncio.run_coroutine_threadsafe(APP.trigger(bus, *EVENT), loop).result(),
            async_to_sync(APP.trigger)(bus, *EVENT),
            asyncio.run(APP.trigger(bus, *EVENT)),
        ]

    loop = asyncio.get_running_loop()
    async with within(20):
        sent = await sync_to_async(send, thread_sensitive=False)()
        assert [each.id for each in await bus.history("orders")] == sent


async def test_on_a_loop_nothing_is_sent_before_the_await(bus):
    APP.trigger(bus, *EVENT).close()
    sent = await asyncio.create_task(APP.trigger(bus, *EVENT))
    assert [each.id for each in await bus.history("orders")] == [sent]


@pytest.mark.parametrize(
    "patch",
    [
        lambda: mock.patch("riverbus.contrib.pusher.App.trigger"),
        lambda: mock.patch.object(App, "trigger", autospec=True),
        lambda: mock.patch.object(APP, "trigger"),
        lambda: mock.patch(f"{__name__}.APP.trigger"),
    ],
    ids=["class", "autospec", "instance", "instance by name"],
)
async def test_a_patched_trigger_can_be_awaited(bus, patch):
    with patch() as trigger:
        await APP.trigger(bus, *EVENT)
    trigger.assert_awaited_once()
    assert await bus.length("orders") == 0
    await APP.trigger(bus, *EVENT)
    assert await bus.length("orders") == 1


@pytest.mark.parametrize("make", [mock.Mock, mock.MagicMock, lambda kind: mock.create_autospec(kind, instance=True)])
async def test_a_mock_of_the_class_has_an_async_trigger(make):
    app = make(App)
    await app.trigger(None, *EVENT)
    app.trigger.assert_awaited_once_with(None, *EVENT)


def test_the_bound_trigger_behaves_like_a_method():
    assert inspect.iscoroutinefunction(App.trigger)
    assert len({APP.trigger, APP.trigger, App("other", "secret", prefix="").trigger}) == 2
    assert (APP.trigger.__name__, next(iter(inspect.signature(APP.trigger).parameters))) == ("trigger", "bus")
    with riverbus.sync.embedded() as bus:
        pickle.loads(pickle.dumps(APP.trigger))(bus, *EVENT)
        App.trigger(APP, bus, *EVENT)
        assert bus.length("orders") == 2
