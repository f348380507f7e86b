"""Every async call has a sync form, and every call that takes a payload takes the same values."""

import asyncio
import inspect
import json
import threading
from dataclasses import dataclass

import jwt
import pytest
from django.utils.functional import lazy, lazystr
from django.utils.safestring import SafeString
from pydantic import BaseModel

import riverbus
from riverbus import sync
from riverbus.contrib import ai, pusher
from riverbus.contrib.channels import ChannelLayer
from riverbus.contrib.pusher import App, SyncApp
from tests.kit.deadlines import deadline, within
from tests.kit.waiting import until
from tools.reference.python_api import INTERNALS, page

APP, SYNC_APP = (kind("key", "secret", prefix="") for kind in (App, SyncApp))


class Order(BaseModel):
    number: int


@dataclass
class Row:
    html: str


VALUES = [
    (SafeString("<b>é</b>"), "<b>é</b>"),
    (lazystr("paid"), "paid"),
    (lazy(SafeString, str)("<p>"), "<p>"),
    (Order(number=7), {"number": 7}),
    ({"all": [Order(number=7), Row(SafeString("a")), lazystr("b")]}, {"all": [{"number": 7}, {"html": "a"}, "b"]}),
]


def is_async(function):
    return inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)


def async_classes():
    for module in (riverbus, ai, pusher):
        for name, kind in inspect.getmembers(module, inspect.isclass):
            if inspect.getmembers(kind, is_async) and kind is not ai.Job:
                yield pytest.param(module, kind, id=name)


def parameters_of(function):
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]


@pytest.mark.parametrize(("module", "kind"), list(async_classes()))
def test_each_async_call_has_a_sync_form_with_the_same_parameters(module, kind):
    twin = getattr(sync, kind.__name__) if module is riverbus else getattr(module, f"Sync{kind.__name__}")
    assert hasattr(twin, "__enter__") == hasattr(kind, "__aenter__")
    assert hasattr(twin, "__iter__") == hasattr(kind, "__aiter__")
    for name, member in inspect.getmembers(kind):
        if name.startswith("_") or f"{kind.__name__}.{name}" in INTERNALS:
            continue
        form = getattr(twin, name)
        assert not is_async(form)
        if callable(member):
            assert [each for each in parameters_of(form) if each[0] != "timeout"] == parameters_of(member), name


def test_a_job_has_both_forms_since_either_kind_of_conversation_takes_either_kind_of_model():
    names = [name for name, _ in inspect.getmembers(ai.Job, is_async) if not name.startswith("_")]
    assert names
    for name in names:
        form = getattr(ai.Job, f"{name}_sync")
        assert not is_async(form)
        assert parameters_of(form) == parameters_of(getattr(ai.Job, name))


def test_the_reference_names_no_internal_type():
    text = page()
    internal = ("Commander", "Dialer", "Window", "LeaseKeeper", "WriterOptions", "Items[", "_BaseApp", "wrapped:")
    assert [name for name in internal if name in text] == []


@pytest.mark.parametrize(("value", "plain"), VALUES)
def test_each_call_takes_what_append_takes(value, plain):
    with sync.embedded() as bus:
        with bus.stream("s").writer() as writer:
            writer.append(value)
            writer.write(value)
        assert [each.payload for each in bus.stream("s").read()] == [plain] * 2
        bus.publish("raw", value)
        bus.publish_many("raw", [value])
        decode = bytes.decode if isinstance(plain, str) else json.loads
        assert [decode(each.payload) for each in bus.history("raw")] == [plain] * 2
        typed = riverbus.Channel("typed")
        bus.publish(typed, value)
        assert bus.history(typed)[0].payload == plain
        sent = {SYNC_APP.trigger(bus, "events", "news", value): plain}
        assert {each.id: json.loads(each.payload)["data"] for each in bus.history("events")} == sent
    assert json.loads(APP.authorize("1.2", "presence-a", {"user_info": value})["channel_data"]) == {"user_info": plain}
    assert json.loads(APP.sign_in("1.2", {"user_info": value})["user_data"]) == {"user_info": plain}
    assert jwt.decode(APP.token(info=value), options={"verify_signature": False})["info"] == plain


async def test_an_async_app_takes_them_too():
    async with within(10), riverbus.embedded() as bus:
        sent = {await APP.trigger(bus, "events", "news", value): plain for value, plain in VALUES}
        assert {each.id: json.loads(each.payload)["data"] for each in await bus.history("events")} == sent


async def test_a_channel_layer_takes_them_too():
    async with within(10), riverbus.embedded() as bus:
        layer = ChannelLayer(bus=sync.Bus(bus))
        channel = await layer.new_channel()
        await layer.group_add("all", channel)
        for value, plain in VALUES:
            await layer.send(channel, {"value": value})
            await layer.group_send("all", {"value": value})
            assert [await layer.receive(channel), await layer.receive(channel)] == [{"value": plain}] * 2
        await layer.close()


def test_lazy_values_are_evaluated_in_the_callers_thread():
    thread = lazy(lambda: threading.current_thread().name, str)()
    with sync.embedded() as bus:
        bus.publish("c", thread)
        bus.publish_many("c", (str(each) for each in [thread]))
        with bus.stream("s").writer() as writer:
            writer.append(thread)
        assert [each.payload.decode() for each in bus.history("c")] == [str(thread)] * 2
        assert [each.payload for each in bus.stream("s").read()] == [str(thread)]


@pytest.mark.parametrize("one", [lazystr("text"), Order(number=7)])
def test_publish_many_does_not_take_one_payload_apart(one):
    with pytest.raises(TypeError, match="use publish for one"):
        sync.embedded().publish_many("c", one)


def test_a_bus_of_the_wrong_kind_is_refused():
    with pytest.raises(TypeError, match="use App"):
        SYNC_APP.trigger(riverbus.embedded(), "c", "news", 1)
    with pytest.raises(TypeError, match="use SyncConversation"):
        ai.Conversation(sync.embedded(), APP, "chat")
    with pytest.raises(TypeError, match="use Conversation"):
        ai.SyncConversation(riverbus.embedded(), APP, "chat")


def test_readers_of_a_sync_hub_get_history_and_news():
    with sync.embedded() as bus:
        hub = bus.hub()
        bus.publish("c", "old")
        with hub.subscribe("c", since="0-0") as resumed, hub.subscribe("c") as live:
            assert "2 readers of 1 channels" in repr(hub)
            asyncio.run(until(lambda: resumed.get(timeout=0) is not None, "a reader that never waits gets history"))
            assert live.get(timeout=0) is None
            bus.publish("c", "new")
            assert [each.get(deadline(5)).payload for each in (resumed, live)] == [b"new"] * 2
            assert live.get(timeout=0) is None
        assert list(live) == []
        assert "0 readers" in repr(hub)
        hub.close()
