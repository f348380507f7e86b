"""A conversation in a program without asyncio, with Django's ORM, with several shards, and with few rights."""

import asyncio
import subprocess
import sys
import threading

import pytest

import riverbus
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.contrib.ai import SyncConversation, guarded
from tests.ai.chats import STEP, Database, Payer, asking, calling, exchange, results_in, streams_of
from tests.ai.test_conversation import APP
from tests.kit.deadlines import deadline

T1 = asking("t1")
COMMANDS = "+@connection +type +multi +exec +xgroup +pexpire +xadd +del +xread +bus.read +bus.close"
WRITING = "+bus.take +bus.append +bus.end +bus.lease"
DJANGO = """
import sys, uuid, django, riverbus
from django.conf import settings
from django.db import connection, models
from riverbus.contrib.ai import SyncConversation
from riverbus.contrib.pusher import App

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()

class Chat(models.Model):
    messages = models.JSONField(default=list)
    class Meta:
        app_label = "chat"

with connection.schema_editor() as editor:
    editor.create_model(Chat)
Chat.objects.create()
storage = {"load": lambda: Chat.objects.get().messages, "save": lambda it: Chat.objects.update(messages=it)}
with riverbus.sync.embedded() as bus:
    chat = SyncConversation(bus, App("k", "s", prefix=""), "chat", generate_message_id=uuid.uuid4, **storage)
    turn = chat.ask({"id": "t", "after": None, "question": {"id": "q", "role": "user", "parts": []}})
    chat.answer(turn, lambda: [{"type": "data-count", "data": Chat.objects.count()}])
    chat.sync()
    print(Chat.objects.get().messages == chat.messages(), uuid.UUID(chat.messages()[1]["id"]).version)
    chat.delete()
    print(Chat.objects.get().messages)
"""


def test_load_and_save_may_use_djangos_orm(tmp_path):
    printed = subprocess.check_output([sys.executable, "-c", DJANGO, tmp_path / "db"], text=True, timeout=deadline(60))
    assert printed.split() == ["True", "4", "[]"]


def test_a_plain_generator_learns_of_a_stop_and_its_tools_result_is_kept():
    def pay():
        chat.stop("t1")
        return stopped.wait(deadline(10))

    @guarded
    def model(job):
        job.on_stop(stopped.set)
        yield STEP
        yield calling()
        result = job.run_tool_sync("c", pay)
        returned.set()
        yield result

    stopped, returned = threading.Event(), threading.Event()
    with riverbus.sync.embedded() as bus:
        chat = SyncConversation(bus, APP, "chat/7")
        chat.answer(chat.ask(T1), model)
        assert returned.wait(deadline(10))
        assert results_in(chat.messages()[-1]) == [True]


async def test_a_user_with_few_rights_pays_once_and_deletes_across_shards():
    async with EmbeddedCluster(1, settings={"node": {"shards": 4}}) as cluster:
        admin, payer = cluster.connect(), Payer()
        await admin.execute("ACL", "SETUSER", "app", "on", ">pw", "~stream:chat/*", *f"{COMMANDS} {WRITING}".split())
        async with riverbus.connect((await cluster.listen()).replace("//", "//app:pw@")) as bus:
            chat = (database := Database()).chat(bus)
            await asyncio.gather(*(exchange(chat, T1, payer.model, again=None) for _ in "ab"))
            assert (payer.payments, results_in(database.messages[-1])) == (1, ["receipt"])
            await chat.delete()
        assert await streams_of(admin) == ["deletions"]


async def test_a_user_who_may_not_take_a_stream_gets_an_error_and_pays_nothing():
    async with EmbeddedCluster(1) as cluster:
        await cluster.connect().execute("ACL", "SETUSER", "app", "on", ">pw", "~*", *COMMANDS.split())
        async with riverbus.connect((await cluster.listen()).replace("//", "//app:pw@")) as bus:
            chat, payer = Database().chat(bus), Payer()
            with pytest.raises(riverbus.Refused, match=r"'bus\.take' command"):
                await exchange(chat, T1, payer.model)
            assert payer.payments == 0
