"""Follows the guides that need an app of the reader's own, at one node with the default file.

Node.js plays the browser, with pusher-js, Echo and undici's EventSource.
"""

from __future__ import annotations

import json
import re
import signal
import tomllib

import pytest

from tests.docs.guides import block, commands, inline
from tests.docs.machines import MODULES, machines

pytestmark = pytest.mark.needs("curl", "redis-cli")
needs_node = pytest.mark.needs("node", "openssl", MODULES / "laravel-echo")

SECRET = "a-secret-that-is-long-enough-for-tokens"
# https://bus.example.com
PROXY = """
import { readFileSync } from "node:fs";
import net from "node:net";
import tls from "node:tls";
tls.createServer({ cert: readFileSync("ca.pem"), key: readFileSync("ca.key") }, (client) => {
  const node = net.connect(6001, "127.0.0.1");
  for (const socket of [client, node]) socket.on("error", () => {});
  client.pipe(node).pipe(client);
}).listen(443, "127.0.0.1", () => console.log("listening"));
"""
BROWSER = """
import Pusher from "pusher-js";
import LaravelEcho from "laravel-echo";
import { EventSource } from "undici";
const show = (data) => console.log("shown", data);
const reloadEverything = () => console.log("reloaded");
const fetch = async () => new Response(token);
"""
ECHO = 'const Echo = new LaravelEcho({ broadcaster: "pusher", client: pusher, withoutInterceptors: true });\n'


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with machines(tmp_path_factory.mktemp("apps"), 1) as [machine]:
        *prepare, serve = commands(block("configuration", "config default"))
        for command in prepare:
            machine.run(command.line)
        machine.start(serve.line)
        machine.wait_until_ready()
        machine.variables["REVERB_APP_SECRET"] = SECRET
        machine.run("riverbus app add id=7 key=KEY --secret-variable REVERB_APP_SECRET")
        yield machine


@pytest.fixture(scope="module")
def site(server):
    """The server, also at https://bus.example.com."""
    server.make_certificate("bus.example.com")
    server.variables |= {"NODE_EXTRA_CA_CERTS": "ca.pem", "SSL_CERT_FILE": "ca.pem"}
    server.write("proxy.mjs", PROXY)
    server.start("node proxy.mjs").wait_for("listening")
    server.write("package.json", '{"type": "module"}')
    return server


def settings_in(text):
    return dict(re.findall(r"^([A-Z_]+)=(.*)", text, re.M))


def is_accepted(server, key, credential):
    """Whether a secret or a token may ask for a stream, which does not exist."""
    ask = f"curl --silent --output reply --write-out '%{{http_code}}' --oauth2-bearer '{credential.strip()}'"
    return {"404": True, "401": False}[server.run(f"{ask} 127.0.0.1:6001/streams/{key}/runs/42/a")]


def publish(server, channel, event, data):
    server.redis(f"PUBLISH 7@riverbus:{channel} '{json.dumps({'event': event, 'data': json.dumps(data)})}'")


def open_browser(site, user, script):
    token = site.run(f"riverbus token --app 7 --user {user} --subscribe 'private-*' --subscribe 'presence-*'").strip()
    site.write(f"{user}.js", f'{BROWSER}const token = "{token}";\n{script}')
    return site.start(f"node {user}.js")


def connection():
    return block("browser-resume", "resumable(new") + block("tokens", "withToken(")


def test_an_app_is_added_changed_gets_a_new_secret_and_is_removed(server):
    def run(text):
        return server.run(re.sub(r"\b(ID|482915736)\b", app["PUSHER_APP_ID"], text))

    sample = block("apps", "app add name=Shop")
    app = settings_in(server.run(sample))
    assert list(app) == list(settings_in(sample))
    key, old = app["PUSHER_APP_KEY"], app["PUSHER_APP_SECRET"]
    run(block("apps", "connections=5000"))
    assert "connections=5000" in run(inline("apps", "app show"))
    assert "Shop" in run(inline("apps", "app list"))

    server.write("client/app-secret", old)
    tokens = run(block("tokens", "riverbus token")).split()
    new = settings_in(run(inline("apps", "--rotate")))["PUSHER_APP_SECRET"]
    assert [is_accepted(server, key, each) for each in (new, old, *tokens)] == [True] * 4
    run(inline("apps", "--drop-old-secret"))
    assert [is_accepted(server, key, each) for each in (new, old, *tokens)] == [True, False, False, False]
    run(inline("apps", "app remove"))
    assert key not in run(inline("apps", "app list"))


def test_an_app_moves_in_with_its_secret(server):
    server.run(block("apps", "--secret-variable"))
    assert is_accepted(server, "8f2b6c1d", SECRET)


def test_an_app_in_the_file_gets_rules_and_a_new_secret_by_reloading(server):
    def reload(text):
        server.write("riverbus.toml", text + block("channel-rules", 'app = "1"'))
        server.run(inline("channel-rules", "riverbus config reload"))
        return [is_accepted(server, "shop", secret) for secret in (old, SECRET)]

    app = block("presence-and-webhooks", "[[app]]")
    old = tomllib.loads(app)["app"][0]["secret"]
    assert reload(app) == [True, False]
    assert "1:chat.*" in server.redis("BUS.RULE LIST")
    assert reload(app.replace("secret =", f'secret = "{SECRET}"\nold_secret =')) == [True, True]
    assert reload(app.replace(old, SECRET)) == [False, True]


def test_an_added_app_gets_a_rule_by_the_command(server):
    server.redis(inline("channel-rules", "APP 1").replace("APP 1", "APP 7"))
    assert "7@riverbus:chat.*" in server.redis("BUS.RULE LIST")


def test_the_log_shows_an_event_that_nobody_got(server):
    server.run("curl --silent 127.0.0.1:6001/sse/KEY/private-orders")
    server.start(block("laravel", "app log").replace("your-id", "7")).wait_for("refus").stop()
    log = server.start(block("debugging", "app log").replace(" 1", " 7")).wait_for("refus")
    publish(server, "private-orders", "shipped", {"order": 7})
    for words in ("event shipped to private-orders, for 0 subscribers", "Nobody is subscribed to this channel."):
        assert words in block("debugging", "connected by websocket")
        log.wait_for(words)
    log.stop(signal.SIGINT)
    [id_] = re.findall(r"\[id ([\d-]+)", log.output)
    explain = re.sub(r"\d{13}-0", id_, re.sub(r" 1\S*:", " 7@riverbus:", block("debugging", "riverbus explain")))
    assert "committed and applied" in server.run(explain)


@needs_node
def test_tokens_of_the_package_and_of_jose_work_until_they_are_revoked(site):
    samples = [block("tokens", "createToken"), block("tokens", "SignJWT")]
    tokens = [
        site.program("node", "token.js", f'const secret = "{SECRET}";\n{it}console.log(token);') for it in samples
    ]
    assert all(is_accepted(site, "KEY", token) for token in tokens)
    app = f"from riverbus.contrib.pusher import App\napp = App('KEY', '{SECRET}', prefix='7@riverbus:')"
    revoke = inline("tokens", "app.revoke_tokens")
    site.program("python", "revoke.py", f"import asyncio\n{app}\nasync def main(): {revoke}\nasyncio.run(main())")
    assert not any(is_accepted(site, "KEY", token) for token in tokens)


@needs_node
def test_a_browser_gets_history_and_a_gap(site):
    publish(site, "chat", "say", "earlier")
    site.redis("BUS.RULE SET private-runs.7 APP 7 COUNT 1")
    site.run("riverbus app set 7 'open_history=presence-room.*,private-runs.*'")
    for text in ("lost", "kept"):
        publish(site, "private-runs.7", "App\\Events\\Token", text)
    history = block("browser-resume", "withHistory(")
    gap = 'const channel = pusher.channel("private-runs.7");\n' + block("browser-resume", "pusher:gap")
    browser = open_browser(site, "eve", connection() + ECHO + history + gap)
    browser.wait_for("shown earlier").wait_for("reloaded").wait_for("shown kept").stop()


@needs_node
def test_browsers_see_who_comes_and_goes(site):
    script = connection() + block("presence-and-webhooks", "presence-lobby")
    ann = open_browser(site, "ann", script).wait_for("ann is here")
    open_browser(site, "bob", script).wait_for("ann is here").stop()
    ann.wait_for("bob has joined").wait_for("bob has left").stop()


@needs_node
def test_event_sources_read_one_channel_and_several(site):
    publish(site, "chat", "news", "old news")
    one, several = block("browser-resume", "since=-50"), block("browser-resume", "chat:said")
    browser = open_browser(site, "joe", f"{{ {one} }}\n{several}events.onopen = () => console.log('is open');")
    browser.wait_for("old news").wait_for("is open")
    publish(site, "chat", "said", "good morning")
    site.redis("PUBLISH 7@riverbus:prices 9.50")
    browser.wait_for("good morning").wait_for("9.50").stop()
