"""With the settings of cache.md, a framework that clears its cache deletes nothing else."""

import subprocess
import sys

import pytest
from redis import Redis

import riverbus.sync
from riverbus.contrib.ai import SyncConversation
from riverbus.contrib.pusher import App
from tests.ai.test_conversation import TURN, saying
from tests.docs.guides import block
from tests.kit import processes
from tests.kit.deadlines import deadline

DJANGO = """
from importlib import import_module
from django.conf import settings
from django.core.cache import cache

settings.configure(SECRET_KEY="test", **{name: value for name, value in globals().items() if name.isupper()})
Session = import_module(settings.SESSION_ENGINE).SessionStore
session = Session()
session["user"] = "ann"
session.save()
cache.set("page", "cached")
print(cache.get("page"))
cache.clear()
print(cache.get("page"), Session(session.session_key).get("user"))
"""
RAILS = """
require "active_support/all"
config = ActiveSupport::OrderedOptions.new
{}
cache = ActiveSupport::Cache.lookup_store(*config.cache_store)
cache.write("page", "cached")
puts cache.read("page")
cache.clear
p cache.read("page")
"""

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with processes.node(tmp_path_factory.mktemp("cache") / "data") as (url, _):
        yield url


def words_printed(interpreter, program, url):
    text = program.replace("redis://127.0.0.1:6380", url)
    return subprocess.check_output([interpreter, "-"], input=text, text=True, timeout=deadline(60)).split()


@pytest.mark.parametrize(("database", "is_answer_kept"), [(1, True), (0, False)])
def test_django_s_clear_keeps_sessions_and_deletes_answers_only_in_database_0(url, database, is_answer_kept):
    settings = block("cache", "CACHES").replace("6380/1", f"6380/{database}")
    with riverbus.sync.connect(url) as bus:
        chat = SyncConversation(bus, App("key", "secret", prefix=""), f"chat/{database}")
        chat.ask(TURN)
        message = chat.answer(TURN, lambda: saying("Hello"))
        assert message["parts"][0]["text"] == "Hello"

        assert words_printed(sys.executable, settings + DJANGO, url) == ["cached", "None", "ann"]

        assert chat.message(TURN) == (message if is_answer_kept else None)


@pytest.mark.needs("ruby")
def test_rails_clear_keeps_jobs(url):
    with Redis.from_url(url) as client:
        client.lpush("queue:default", "job")
        assert words_printed("ruby", RAILS.format(block("cache", "cache_store")), url) == ["cached", "nil"]
        assert client.rpop("queue:default") == b"job"
