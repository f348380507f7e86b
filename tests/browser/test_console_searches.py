"""The console's searches find what an operator types, and its changes of an app harm nothing else."""

import json

import pytest

from tests.browser.accessibility import AXE
from tests.browser.chromium import CHROMIUM
from tests.browser.test_apps import enter, fill, follow, read_env
from tests.browser.test_console import shows
from tests.browser.test_console_states import console

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

NAMES = [b"my:cart[42]", b"cart4", b"what?", b"whats", b"App\\Models\\User", b"AppModels", b"odd\xff", b"odd*"]
SEARCHES = {  # names are shown with escapes, so either form of a backslash finds one
    "cart[42]": ["my:cart[42]"],
    "what? ": ["what?"],
    r"App\Models": [r"App\\Models\\User"],
    "cart*": ["cart4"],
    r"App\\Models\\": [r"App\\Models\\User"],
    "*[42]": ["my:cart[42]"],
    r"d\xff": [r"odd\xff"],
}


async def test_only_a_star_is_a_wildcard_in_names(tmp_path):
    shown = "JSON.stringify([...document.querySelectorAll('.rows .name')].map((it) => it.innerText))"
    async with console(tmp_path) as it:
        for name in NAMES:
            await it.redis.set(name, 1)
            await it.redis.publish(name, 1)
        for view in ("keys", "channels"):
            await it.open(view)
            for text, names in SEARCHES.items():
                await fill(it.tab, "#search", text)
                await it.tab.until(f"{shown} === JSON.stringify({json.dumps(names)})")


async def test_a_save_does_not_delete_the_webhook_of_another_operator(tmp_path):
    async def urls():
        return [each["url"] for each in (await it.api.get("apps/shop")).json()["settings"]["webhooks"]]

    async def add(url, at):
        await follow(it.tab, "Add a webhook")
        await fill(it.tab, f"[name='webhooks.{at}.url']", url)

    first, second = "http://127.0.0.1:9/first", "http://127.0.0.1:9/second"
    async with console(tmp_path) as it:
        await it.open("app?id=shop&part=settings")
        await add(second, 0)
        (await it.api.post("apps/shop", json={"name": "Renamed", "webhooks": [{"url": first}]})).raise_for_status()
        await it.tab.until(shows("Renamed", "h1"))
        await fill(it.tab, "[name='webhooks.0.batch']", "5")
        await enter(it.tab)
        await it.tab.until(shows("changed by someone else", ".unsaved"))
        assert await urls() == [first]
        await follow(it.tab, "Discard")
        await add(second, 1)
        await enter(it.tab)
        await it.tab.until(shows("saved", "#news"))
        assert await urls() == [first, second]


async def test_a_secret_that_was_never_copied_can_be_replaced(tmp_path):
    async with console(tmp_path) as it:
        lost = (await it.api.post("apps/shop", json={"rotate": True})).json()["secret"]
        await it.open("app?id=shop&part=setup")
        await it.tab.run("window.confirm = () => true; 0")
        await follow(it.tab, "Replace the new secret")
        assert (await read_env(it.tab))["APP_SECRET"] != lost
        assert (await it.api.get("apps/shop")).json()["has_old_secret"]


async def test_a_secret_that_someone_else_has_replaced_is_not_shown_or_relied_on(tmp_path):
    async with console(tmp_path) as it:
        await it.open("app?id=shop&part=setup")
        await it.tab.run("window.confirm = () => true; 0")
        await follow(it.tab, "Rotate the secret")
        secret = (await read_env(it.tab))["APP_SECRET"]
        (await it.api.post("apps/shop", json={"name": "Renamed"})).raise_for_status()
        await it.tab.until(f"{shows('Renamed', 'h1')} && {shows(secret)}")
        (await it.api.post("apps/shop", json={"rotate": True, "keep_old_secret": True})).raise_for_status()
        await it.tab.until(shows("Someone else has replaced the secret"))
        assert not await it.tab.run(f"{shows(secret)} || {shows('Copy the secret now')}")
        await follow(it.tab, "Drop the old secret")
        await it.tab.until(shows("so nothing was changed"))
        assert (await it.api.get("apps/shop")).json()["has_old_secret"]
        await follow(it.tab, "Replace the new secret")
        await it.tab.until(shows("Copy the secret now"))
        await follow(it.tab, "Drop the old secret")
        await it.tab.until(shows("The old secret was dropped.", "#news"))


async def test_a_search_without_results_says_that_names_are_case_sensitive(tmp_path):
    async with console(tmp_path) as it:
        for view in ("keys", "channels", "clients", "app?id=shop&part=streams", "app?id=shop&part=channels"):
            await it.open(view)
            await fill(it.tab, "#search", "ANSWER")
            await it.tab.until(shows("Names are case-sensitive."))
