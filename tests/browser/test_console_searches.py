"""The console's searches find what an operator types, and its changes of an app harm nothing else."""

import json

import pytest

from tests.browser.accessibility import AXE
from tests.browser.chromium import CHROMIUM
from tests.browser.test_apps import fill, follow, read_env
from tests.browser.test_console import look, shows
from tests.browser.test_console_states import console

pytestmark = pytest.mark.needs(CHROMIUM, AXE)

ASKS_BEFORE_LEAVING = "!dispatchEvent(new Event('beforeunload', { cancelable: true }))"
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


def hook(name, **more):
    return {"url": f"http://127.0.0.1:9/{name}", **more}


async def saved_by_another(it, **settings):
    (await it.api.post("apps/shop", json=settings)).raise_for_status()


async def save_after_a_conflict(it):
    """Returns the settings after the second attempt. The first attempt must change nothing."""
    before = (await it.api.get("apps/shop")).json()["settings"]
    await follow(it.tab, "Save", ".unsaved")
    await it.tab.until(shows("changed by someone else", ".unsaved"))
    assert (await it.api.get("apps/shop")).json()["settings"] == before
    await follow(it.tab, "Save", ".unsaved")
    await it.tab.until("!document.querySelector('.unsaved')")
    return (await it.api.get("apps/shop")).json()["settings"]


async def edit_the_same_settings(it):
    await saved_by_another(it, origins=["https://old.example"], webhooks=[hook("a"), hook("b"), hook("c")])
    await it.open("app?id=shop&part=settings")
    members = (await it.api.get("apps/shop")).json()["settings"]["members"]  # typed again, but not changed
    edits = {"name": "Ours", "origins": "https://ours.example", "members": str(members), "webhooks.1.batch": "5"}
    for name, text in edits.items():
        await fill(it.tab, f"[name='{name}']", text)
    await it.tab.run("document.querySelector('[aria-label=\"Delete webhook 3\"]').click()")
    await follow(it.tab, "Add a webhook")
    await fill(it.tab, "[name='webhooks.2.url']", hook("ours")["url"])

    assert await it.tab.run(ASKS_BEFORE_LEAVING)
    await follow(it.tab, "Setup", ".parts")
    await it.tab.until(shows("Settings (unsaved)"))
    for address in ("app?id=1&part=settings", "keys", "app?id=shop&part=settings"):
        await it.open(address)

    origins, hooks = ["https://old.example", "https://theirs.example"], [hook("b", concurrency=2), hook("c"), hook("d")]
    await saved_by_another(it, name="Theirs", origins=origins, members=7, connections=9, webhooks=hooks)
    await it.tab.until(shows("Theirs", ".conflict"))
    await look(it.tab, "settings-conflict")
    saved = await save_after_a_conflict(it)
    assert (saved["name"], saved["members"], saved["connections"]) == ("Ours", 7, 9)
    assert saved["origins"] == ["https://theirs.example", "https://ours.example"]
    hooks = [(each["url"].rpartition("/")[2], each["batch"], each["concurrency"]) for each in saved["webhooks"]]
    assert hooks == [("b", 5, 2), ("ours", 1, 16), ("d", 1, 16)]
    assert not await it.tab.run(ASKS_BEFORE_LEAVING)


async def change_webhooks_that_another_replaces(it):
    await fill(it.tab, "[name='webhooks.1.url']", hook("e")["url"])
    await it.tab.run("document.querySelector('[aria-label=\"Delete webhook 3\"]').click()")
    await fill(it.tab, "[name=origins]", "https://ours.example")
    await saved_by_another(it, webhooks=[hook("b"), hook("f"), hook("g")], origins=["https://theirs.example"])
    saved = await save_after_a_conflict(it)
    assert saved["origins"] == ["https://ours.example"]  # without both, every origin would be allowed
    assert [each["url"][-1] for each in saved["webhooks"]] == ["b", "f", "e", "g"]


async def replace_the_built_in_app(it):
    (await it.api.post("apps", json={"id": "1", "name": "Mine"})).raise_for_status()
    await it.open("app?id=1&part=settings")
    await fill(it.tab, "[name=confirmation]", "1")
    await fill(it.tab, "[name=name]", "Unsaved")
    await follow(it.tab, "Remove the app")
    await it.tab.until(shows("Built-in app", ".apps"))
    assert not await it.tab.run(ASKS_BEFORE_LEAVING)


async def test_edits_of_apps_survive_other_operators_and_other_views(tmp_path):
    async with console(tmp_path) as it:
        await edit_the_same_settings(it)
        await change_webhooks_that_another_replaces(it)
        await replace_the_built_in_app(it)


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
