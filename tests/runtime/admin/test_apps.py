"""Apps that an operator adds to a real node, by the admin API and by the command line."""

from __future__ import annotations

import asyncio
import json
import re
import time
from contextlib import asynccontextmanager
from functools import partial
from urllib.parse import urlencode

import httpx2
import pytest
from structlog.testing import capture_logs
from typer.testing import CliRunner
from websockets.asyncio.client import connect

from riverbus import limits
from riverbus.cli.main import app as command_line
from riverbus.commands import AppSet
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.served_apps import UNSERVED_APPS
from riverbus.messages import NotAccepted, OutcomeUnknown
from riverbus.messages.pusher import App
from riverbus.runtime.admin import apps as operations
from riverbus.runtime.config.apps import BUILT_IN, AppSection
from riverbus.runtime.config.config import ConfigError, load
from riverbus.runtime.node import Node
from tests.kit.deadlines import within
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.kit.work import Work
from tests.runtime.pusher.serving import Backend

SECRET = "a secret that is long enough for tokens"
SHOP = {"id": "7", "key": "shop-key", "secret": SECRET}
CONFIGURED = f'[[app]]\nid = "1"\nkey = "configured"\nsecret = "{SECRET}"\nprefix = "x"\n'
HOOK = "http://ann:hook-password@127.0.0.1:9/hooks?token=hook-token"


def app_of(fields) -> App:
    return App(id=fields["id"], key=fields["key"], secret=fields["secret"], prefix=f"{fields['id']}@riverbus:".encode())


class Site:
    def __init__(self, node: Node, admin: httpx2.AsyncClient, web: httpx2.AsyncClient) -> None:
        self.node, self.admin, self.web = node, admin, web

    async def post(self, path: str = "", status: int = 200, **fields):
        answer = await self.admin.post(f"/api/apps{path}", json=fields)
        assert answer.status_code == status, answer.text
        return answer.json() if status == 200 else answer.text

    async def get(self, path: str = ""):
        return (await self.admin.get(f"/api/apps{path}")).json()

    def backend(self, fields=SHOP) -> Backend:
        return Backend(self.web, app_of(fields))

    async def publish(self, fields=SHOP, channel: str = "news", data: str = "hello") -> int:
        return (
            await self.backend(fields).post("/events", {"name": "said", "channel": channel, "data": data})
        ).status_code

    async def greeting(self, key: str) -> int | str:
        """The code with which a client is refused, or the first event."""
        async with connect(f"{self.web.base_url}/app/{key}".replace("http", "ws", 1)) as page:
            return what(await page.recv())

    async def command(self, *words: str, code: int = 0, **more) -> str:
        words = (*words, "--data", str(self.node.config.node.data))
        with capture_logs():  # the node would write to the command's output
            done = await asyncio.to_thread(CliRunner().invoke, command_line, words, catch_exceptions=False, **more)
        assert done.exit_code == code, done.output
        return done.output


def what(frame) -> int | str:
    message = json.loads(frame)
    if message["event"] != "pusher:error":
        return message["event"]
    return (json.loads(data) if isinstance(data := message["data"], str) else data)["code"]


@asynccontextmanager
async def running(path, config: str = "", for_development: bool = False):
    (file := path / "riverbus.toml").write_text(config)
    ports = {
        name: {"listen": f"127.0.0.1:{port}"}
        for name, port in zip(("resp", "http", "admin"), free_ports(3), strict=True)
    }
    flags = {"node": {"data": path / "data", "workers": 0}, "peer": {"listen": "127.0.0.1:0"}, **ports}
    flags["admin"]["operator_token"] = "operator"
    read = partial(load, file, flags, {}, for_development=for_development)
    node = Node(read(), read)
    try:
        await node.start()
        urls = [f"http://{ports[name]['listen']}" for name in ("admin", "http")]
        options = {"timeout": 30, "trust_env": False, "verify": False}
        async with (
            within(120),
            httpx2.AsyncClient(base_url=urls[0], headers={"authorization": "Bearer operator"}, **options) as admin,
            httpx2.AsyncClient(base_url=urls[1], **options) as web,
        ):
            yield Site(node, admin, web)
    finally:
        await node.close()


async def test_an_added_app_serves_at_once(tmp_path) -> None:
    async with running(tmp_path) as site:
        assert (await site.get())["apps"] == []
        added = await site.post(name="Shop")
        assert (added["id"].isdecimal(), added["unconfirmed"]) == (True, [])
        async with site.backend(added).page("news") as page:
            assert await site.publish(added) == 200
            assert what(await page.recv()) == "said"
            about = {"id": added["id"], "key": added["key"], "name": "Shop", "source": "command", "enabled": True}
            [listed] = (await site.get())["apps"]
            assert listed.pop("stored_bytes").keys() == {"memory", "disk"}  # a new app is charged a moment later
            assert listed == about | {"connections": 1, "published": 1, "deliveries": 1, "refusals": {}}
            assert f'app_id="{added["id"]}"' in (await site.admin.get("/metrics")).text
            await site.post(f"/{added['id']}/remove")
            assert what(await page.recv()) == 4001
        assert [await site.greeting(key) for key in (BUILT_IN.key, added["key"])] == [4001, 4001]
        assert await site.publish(added) == 404
        assert "riverbus app add" in (await site.web.get("/", headers={"accept": "text/html"})).text


async def test_apps_keep_their_channels_apart_and_their_cache_channels_long(tmp_path) -> None:
    other = {"id": "77", "key": "other", "secret": SECRET}
    async with running(tmp_path, "[node]\nshards = 2\n") as site:
        await site.post(**SHOP)
        await site.post(**other)
        async with site.backend().page("news") as page:
            assert [await site.publish(other, data="theirs"), await site.publish(data="ours")] == [200, 200]
            assert json.loads(await page.recv())["data"] == "ours"
        view = site.node.engine.view
        await until(lambda: all(rules.has_apps for rules in view.rules), "each shard has the rules")
        ages = [
            view.rule_of(name).age_ms
            for name in (b"7@riverbus:cache-a", b"77@riverbus:private-cache-b", b"7@riverbus:news", b"cache-a")
        ]
        assert ages == [1_800_000] * 2 + [limits.HISTORY_AGE_MS_DEFAULT] * 2
        assert not view.rules[0].commanded
        assert not site.node.unready()


async def test_a_new_app_has_no_prefix_of_a_redis_program_unless_the_operator_asks_for_it(tmp_path) -> None:
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        await site.post(id="8", prefix="8:")
        assert "must be '9@riverbus:' or '9:'" in await site.post(status=400, id="9", prefix="shop:")
        for app_id in "78":
            await site.post(f"/{app_id}", name="changed", prefix=None)
        assert [(await site.get(f"/{it}"))["settings"]["prefix"] for it in "78"] == ["7@riverbus:", "8:"]
        assert site.node.engine.pusher.app_of(b"7:password-resets") is None


async def test_a_new_app_shares_no_name_with_a_configured_added_or_removed_one(tmp_path) -> None:
    async with running(tmp_path, CONFIGURED) as site:
        await site.post(**SHOP)
        await site.post(id="8", key="gone")
        for _ in range(2):
            await site.post("/8/remove")
        for fields, why in (
            ({"id": "1"}, "configuration of node 1"),
            ({"key": "configured"}, "configuration of node 1"),
            ({"id": "xy"}, "with the prefix 'x'"),
            ({"id": "7"}, "app 7 already"),
            ({"key": "shop-key"}, "app 7 has this key"),
            ({"id": "8"}, "never used again"),
            ({"key": "gone"}, "app 8 had this key"),
        ):
            assert why in await site.post(status=409, **fields)
        for path in ("/1", "/1/remove"):
            assert "change it there" in await site.post(path, 409)
        assert "was removed" in await site.post("/8", 404, name="back")
        assert "no app 9" in await site.post("/9/remove", 404)
        assert [(app["id"], app["source"]) for app in (await site.get())["apps"]] == [
            ("1", "configuration"),
            ("7", "command"),
        ]


async def test_a_configured_app_that_comes_later_never_shares_the_names_of_an_added_one(tmp_path) -> None:
    late = CONFIGURED.replace('"x"', '"7:news"')
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        (tmp_path / "riverbus.toml").write_text(late)
        with pytest.raises(ConfigError, match="configured app 1 shares"):
            site.node.reload()
    async with running(tmp_path, late) as site:
        assert [await site.greeting("configured"), await site.publish()] == [4001, 200]
        assert "configured app 1 shares" in site.node.warnings()[UNSERVED_APPS]
        assert "configured app 1 shares" in (await site.admin.get("/api/doctor")).text
        same = SHOP | {"secret": "the secret of the file goes first"}
        text = "[[app]]\n" + "".join(f'{k} = "{v}"\n' for k, v in same.items())
        (tmp_path / "riverbus.toml").write_text(text)
        with pytest.raises(ConfigError, match="configured app 7 shares"):  # it would move the app to the prefix `7:`
            site.node.reload()
        (tmp_path / "riverbus.toml").write_text(f'{text}prefix = "7@riverbus:"\n')
        site.node.reload()
        assert "still serves app 7" in await site.post("/7/remove", status=409)
        assert [await site.publish(), await site.publish(same)] == [401, 200]
        assert UNSERVED_APPS not in site.node.warnings()


async def test_two_operators_who_set_different_fields_lose_neither_change(tmp_path) -> None:
    changes = {"name": "Shop", "members": 5, "grace": "10s", "data": "1KiB", "origins": ["https://a.example"]}
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        await asyncio.gather(*(operations.set_app(site.node, {"app": "7", k: v}) for k, v in changes.items()))
        settings = (await site.get("/7"))["settings"]
        assert settings.items() >= changes.items()
        assert settings.keys() == AppSection.model_fields.keys() - {"secret", "old_secret"}
        assert (await site.post("/7", **settings))["settings"] == settings
        assert (await site.post("/7", members=None))["settings"] == settings | {"members": limits.WEB_MEMBERS_MAX}


async def test_a_request_with_an_unknown_outcome_is_explained_and_can_be_repeated(tmp_path, monkeypatch) -> None:
    def unanswered(backend, shard, command, done) -> None:
        submit_one(backend, shard, command, lambda _: done(OutcomeUnknown("the leader is lost")))

    async with running(tmp_path) as site:
        with monkeypatch.context() as patch:
            patch.setattr(operations, "submit_one", unanswered)
            assert "riverbus app show 7" in await site.post(status=503, **SHOP)
        assert (await site.post(**SHOP))["secret"] == SECRET
        assert site.node.engine.view.apps.version == 1


async def test_a_secret_rotates_without_a_disconnect_until_the_old_one_is_dropped(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(limits, "WEB_POLL_S", 2)
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        token = (await site.command("token", "--app", "7", "--subscribe", "private-a")).strip()
        async with site.backend().page() as page:
            await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": "private-a", "auth": token}}))
            assert what(await page.recv()) == "pusher_internal:subscription_succeeded"
            rotated = await site.post("/7", rotate=True)
            assert (await site.post("/7", rotate=True, secret=rotated["secret"]))["has_old_secret"]
            assert "still works" in await site.post("/7", 409, rotate=True)
            [session] = (pusher := site.node.engine.pusher).sessions.values()
            assert pusher.tokens.lapse(session.app, session.grants["private-a"], time.time()) is None
            assert session.app.secrets == (rotated["secret"], SECRET)
            for fields in (SHOP, rotated):
                assert await site.publish(fields, "private-a") == 200
                assert what(await page.recv()) == "said"
            assert not (await site.post("/7", drop_old_secret=True))["has_old_secret"]
            assert [await site.publish(), await site.publish(rotated)] == [401, 200]
            assert what(await page.recv()) == 4200


async def test_a_lost_new_secret_is_replaced_and_the_old_one_stays(tmp_path):
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        lost = await site.post("/7", rotate=True)
        assert "must come with rotate" in await site.post("/7", 400, keep_old_secret=True)
        new = json.loads(await site.command("app", "set", "7", "--rotate", "--keep-old-secret", "--json"))
        assert [await site.publish(fields) for fields in (SHOP, lost, new)] == [200, 401, 200]


async def test_a_change_that_is_based_on_old_settings_is_refused(tmp_path):
    async with running(tmp_path) as site:
        before = (await site.post(**SHOP))["settings"]
        first = {"webhooks": [{"url": HOOK}], "expected": {"webhooks": before["webhooks"]}}
        saved = await site.post("/7", **first)
        assert await site.post("/7", **first) == saved
        second = first | {"webhooks": [{"url": "http://127.0.0.1:9/second"}], "name": "other"}
        assert "webhooks: was changed by someone else" in await site.post("/7", 409, **second)
        after = await site.post("/7", members=5, expected={"members": before["members"]})
        assert after["settings"] == saved["settings"] | {"members": 5}


async def test_a_change_that_is_based_on_a_replaced_secret_is_refused(tmp_path):
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        first = await site.post("/7", rotate=True)
        await site.post("/7", name="a setting does not change the secret's ID")
        replace = {"rotate": True, "keep_old_secret": True}
        second = await site.post("/7", **replace, expected={"secret_id": first["secret_id"]})
        for change in (replace, {"drop_old_secret": True}):
            refusal = await site.post("/7", 409, **change, expected={"secret_id": first["secret_id"]})
            assert "replaced by someone else" in refusal
        assert [await site.publish(fields) for fields in (SHOP, first, second)] == [200, 401, 200]
        await site.post("/7", drop_old_secret=True, expected={"secret_id": second["secret_id"]})


@pytest.mark.parametrize("form", ["http://127.0.0.1:9/h?site={}", "http://ann:{}@127.0.0.1:9/h"])
async def test_webhooks_that_differ_only_in_hidden_parts_can_be_reordered_and_deleted(tmp_path, form):
    urls = [form.format(hidden) for hidden in ("hidden-a", "hidden-b")]
    async with running(tmp_path) as site:
        shown = (await site.post(**SHOP, webhooks=urls))["settings"]["webhooks"]
        assert "hidden" not in str(shown)
        for kept in ([1, 0], [1]):
            await site.post("/7", webhooks=[shown[at] for at in kept])
            assert [it.url for it in site.node.engine.pusher.by_id["7"].webhooks] == [urls[at] for at in kept]
        assert "in full" in await site.post("/7", 400, webhooks=[shown[0]])
        assert "in full" in await site.post("/7", 400, webhooks="http://***@127.0.0.1:9/h?site=new")


async def test_nothing_shows_a_secret_and_a_shown_webhook_keeps_its_password(tmp_path) -> None:
    wrong = (
        ({"secret": "too-short-pw"}, "secret: must have 16"),
        ({"old_secret": "too-short-pw"}, "old_secret: must have 16"),
        ({"secret": [SECRET]}, "secret: must be a string, got list"),
        ({"webhooks": HOOK.replace("http:", "ftp:")}, "webhooks.0.url"),
        ({"webhooks": [{"url": HOOK, "batch": 0}]}, "webhooks.0.batch"),
        ({"webhooks": "http://***@127.0.0.1:9/other"}, "in full"),
        ({"webhooks": "[" * 50_000}, "too deeply|webhooks: must be a list"),  # Python 3.14 reaches the end
        ({"origins": ["https://" + "a" * 100] * 100}, "8192 bytes"),
        ({"connections": 10**30}, "must fit in 64 bits"),
        ({"prefix": "7:"}, "must stay '7@riverbus:'"),
        ({"stream_prefix": "8:"}, "must begin with '7@riverbus:' for an added app, got '8:'"),
        ({"key": "other"}, "key: must stay as it is"),
        ({"rotate": "yes"}, "true or false"),
        ({"colour": "red"}, "there is no field"),
    )
    with capture_logs() as logs:
        async with running(tmp_path) as site:
            await site.post(**SHOP, old_secret=SECRET + "!", webhooks=HOOK)
            said = [await site.post("/7", 400, **fields) for fields, _ in wrong]
            assert [why for (_, why), text in zip(wrong, said, strict=True) if not re.search(why, text)] == []
            assert "built-in" in await site.post(status=400, key=BUILT_IN.key)
            assert "reserved" in await site.post(status=400, id="__riverbus__", prefix="__riverbus__:")
            [shown] = (await site.get("/7"))["settings"]["webhooks"]
            assert shown["url"] == "http://***@127.0.0.1:9/hooks?***"
            said.append(await site.post("/7", webhooks=[shown | {"batch": 2}]))
            assert [(it.url, it.batch) for it in site.node.engine.pusher.by_id["7"].webhooks] == [(HOOK, 2)]
            paths = ("/api/apps", "/api/apps/7", "/status", "/metrics", "/api/doctor", "/api/machine", "/api/channels")
            said += [(await site.admin.get(path)).text for path in paths]
            said += [await site.command("app", *words) for words in (("list",), ("show", "7"))]
    assert not [each for each in (SECRET, "too-short-pw", "hook-password", "hook-token") if each in f"{said}{logs}"]


async def test_the_commands_take_a_secret_from_input_or_a_variable(tmp_path) -> None:
    async with running(tmp_path) as site:
        said = await site.command(
            "app", "add", "id=7", "key=shop-key", "--secret-file", "-", input=f"\ufeff{SECRET} \r\n"
        )
        assert f"PUSHER_APP_SECRET={SECRET}\nPUSHER_HOST=127.0.0.1\nPUSHER_PORT={site.web.base_url.port}\n" in said
        rotate = ("app", "set", "7", "name=Shop", "client-events=false", "--rotate", "--secret-variable", "NEW")
        assert "--drop-old-secret" in await site.command(*rotate, env={"NEW": SECRET * 2})
        assert [await site.publish(), await site.publish(SHOP | {"secret": SECRET * 2})] == [200, 200]
        shown = (await site.command("app", "show", "7")).splitlines()
        assert {"name=Shop", "client_events=false", "grace=3s"} <= set(shown)
        await site.command("app", "set", "7", *shown[1:])
        assert (await site.command("app", "show", "7")).splitlines() == shown
        made = json.loads(await site.command("app", "add", "--json"))
        assert await site.publish(made) == 200
        await site.command("app", "remove", made["id"])
        assert re.fullmatch(r"7\tShop\tshop-key\tcommand\tyes\t0\t2\t0\t\d+\t0\n", await site.command("app", "list"))
        assert SECRET not in await site.command("app", "set", "7", SECRET, code=2)
        assert "must hold a secret" in await site.command("app", "add", "--secret-variable", "UNSET", code=2)
        assert "must have a value" in await site.command("app", "set", "7", "secret=", code=2)
        assert "members: must be a whole number" in await site.command("app", "set", "7", "members=many", code=1)


async def test_a_node_that_is_behind_catches_up_before_it_refuses_an_app(tmp_path, monkeypatch) -> None:
    async def ask_all():
        stream, query = "/streams/shop-key/a", urlencode({"offset": "-1"})
        async with site.web.stream("GET", "/sse/shop-key/news") as events:
            statuses = [events.status_code, (await site.web.get(f"{stream}?{query}")).status_code]
        return [await site.greeting("shop-key"), await site.publish(), *statuses]

    async with running(tmp_path) as site:
        engine, pusher = site.node.engine, site.node.engine.pusher
        with monkeypatch.context() as patch:
            patch.setattr(pusher, "catch_up", lambda done: done(NotAccepted("no leader")))
            assert await ask_all() == [4100, 503, 200, 503]  # an event stream reconnects only after 200
        assert await ask_all() == [4001, 404, 403, 404]
        waiting = []
        monkeypatch.setattr(pusher, "catch_up", waiting.append)
        asked = asyncio.gather(
            site.greeting("shop-key"), site.publish(data="x" * 10_000), site.web.get("/streams/shop-key/a")
        )
        await until(lambda: len(waiting) >= 3, "all three requests wait", every_s=0.01)
        await site.node.turn.call(submit_one, engine, 0, AppSet("7", "shop-key", 0, json.dumps(SHOP).encode()))
        for done in waiting:
            done(None)
        greeting, status, stream = await asked
        assert (greeting, status, stream.status_code) == ("pusher:connection_established", 200, 401)  # it has no token


async def test_a_thousand_apps_cost_a_request_and_a_second_no_more_than_two(tmp_path) -> None:
    async def add(numbers) -> None:
        for number in numbers:
            fields = {"id": str(number), "key": f"key{number}", "secret": SECRET, "webhooks": "http://127.0.0.1:9/"}
            engine.view.apps.put(fields["id"], fields["key"], json.dumps(fields).encode())
        await site.post(f"/{number}", name="the last")

    async def lines(fields) -> int:
        """The least of some tries, since the node's own poll may come between."""
        counts = []
        for _ in range(8):
            with Work(within=("/pusher/", "/riverbus/runtime/admin/", "/core/observe/")) as work:
                assert await site.publish(fields) == 200
                assert "connections" in await site.backend(fields).get("/connections")
                site.node.take(site.node._poll, engine)
                site.node.take(engine.pusher.hooks.poll)
            counts.append(work.lines)
        return min(counts)

    async with running(tmp_path) as site:
        engine = site.node.engine
        await add(range(1, 3))
        few = await lines({"id": "2", "key": "key2", "secret": SECRET})
        await add(range(3, limits.APPS_MAX + 1))
        many = await lines({"id": "1000", "key": "key1000", "secret": SECRET})
        assert many - few < limits.APPS_MAX  # not even one line for each app
        assert len(engine.machines[0].store.windows) == 2  # each entry examines them
        assert "1000 added apps already" in await site.post(status=409)


async def test_null_stands_for_any_optional_field(tmp_path) -> None:
    hook = dict.fromkeys(("events", "channels", "batch", "concurrency", "retry")) | {"url": HOOK}
    nothing = dict.fromkeys(operations.SET_FIELDS)
    async with running(tmp_path) as site:
        added = await site.post(**dict.fromkeys(operations.ADD_FIELDS) | SHOP | {"webhooks": [hook]})
        assert added["settings"]["webhooks"][0]["events"] == ["*"]
        assert (await site.post("/7", **nothing))["settings"] == added["settings"] | {"webhooks": []}
        for _ in range(2):
            await site.post("/7", **nothing | {"rotate": True, "secret": SECRET * 2})
            assert await site.publish() == 200
        await site.post("/7/token", **dict.fromkeys(operations.TOKEN_FIELDS))
        await site.post("/7/token", rights={"read": ["a"], "write": None})
        published = await site.admin.post("/api/publish", json={"channel": "a", "text": "b", "key": None})
        assert published.status_code == 200


async def test_a_body_in_an_encoding_that_is_not_read_gets_415(tmp_path) -> None:
    path = "/apps/7/channels/news/events"
    body = '{"name":"Shop"}'.encode("utf-16-le")  # these bytes are valid UTF-8 too
    async with running(tmp_path) as site:
        await site.post(**SHOP)
        query = site.backend().signed("POST", path, {"name": "said"}, body)
        for headers in ({"content-encoding": "br"}, {"content-type": "application/json; charset=utf-16le"}):
            assert (await site.admin.post("/api/apps/7", content=body, headers=headers)).status_code == 415
            assert (await site.web.post(path, params=query, content=body, headers=headers)).status_code == 415
        for undeclared in (body, b"\xff\xfe" + body, b'{"name":"\xe9"}'):
            refused = await site.admin.post("/api/apps/7", content=undeclared)
            assert (refused.status_code, "save the file as UTF-8" in refused.text) == (400, True)
        marked = await site.admin.post("/api/apps/7", content='{"name":"Café"}\r\n'.encode("utf-8-sig"))
        assert marked.json()["name"] == "Café"


@pytest.mark.parametrize("taken", ["1", "stream"])
async def test_the_built_in_app_is_absent_only_while_an_app_has_its_names(tmp_path, taken) -> None:
    async with running(tmp_path, for_development=True) as site:
        pusher = site.node.engine.pusher
        assert [app["source"] for app in (await site.get())["apps"]] == ["built-in"]
        assert (await site.get("/1"))["settings"]["client_events"]
        await site.post(**SHOP)
        assert [pusher.app_of(name).id for name in (b"7@riverbus:news", b"news")] == ["7", "1"]
        public = {"id": "1", "key": "app-key", "secret": "app-secret"}
        assert [await site.publish(each) for each in (SHOP, public, public | {"id": "7"})] == [200, 200, 401]
        assert await site.publish(public, "7@riverbus:news") == 400
        added = await site.post(id=taken)
        assert await site.greeting("app-key") == 4001
        await site.post(f"/{taken}/remove")
        assert (await site.get("/1"))["source"] == "built-in"
        assert [await site.publish(each) for each in (public, added)] == [200, 401]
        assert await site.greeting(added["key"]) == 4001


async def test_stream_idle_of_an_added_app_abandons_a_stream_at_the_printed_url(tmp_path) -> None:
    async with running(tmp_path) as site:
        said = await site.command("app", "add", "id=7", f"secret={SECRET}", "stream_idle=1s")
        [streams] = re.findall("RIVERBUS_STREAMS_URL=(.*)", said)
        headers = {"authorization": f"Bearer {SECRET}"}
        await site.web.put(f"{streams}/a", json=["Hel"], headers=headers)
        read = await site.web.get(f"{streams}/a?offset=-1&live=sse", headers=headers)
        assert '{"streamError":"abandoned"}' in read.text
        shown = await site.get("/7/stream?stream=a")
        assert (shown["text"], shown["writer"]["end"]) == ("Hel", "abandoned")


async def test_a_webhooks_concurrency_is_set_by_command(tmp_path) -> None:
    usual, wide = ([{"url": HOOK, "concurrency": count}] for count in (16, 64))
    async with running(tmp_path) as site:
        await site.post(**SHOP, webhooks=usual)  # as the console sends it
        await site.command("app", "set", "7", f"webhooks={json.dumps(wide)}")
        assert site.node.engine.pusher.by_id["7"].webhooks[0].concurrency == 64
        assert (await site.get("/7"))["settings"]["webhooks"][0]["concurrency"] == 64
