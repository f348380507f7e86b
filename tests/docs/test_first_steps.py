"""Follows a newcomer's first steps, using only the commands and options that the guides show.

Most of these guides begin with `make run`, so their tests share one cluster that was started that way. The tests of
starting a cluster or a node each use a machine of their own.
"""

from __future__ import annotations

import json
import re

import pytest

from tests.docs.guides import GUIDES, ROOT, block, blocks, commands, inline
from tests.docs.machines import CLIENTS, MODULES, eventually, machines
from tests.kit.haproxy import HAPROXY

pytestmark = pytest.mark.needs("curl", "redis-cli")

# The samples connect to three machines without a password, so this proxy forwards each address to a node on loopback.
TUNNELS = """
import net from "node:net";
for (const at of [0, 1, 2]) {
  const server = net.createServer((client) => {
    const node = net.connect(6380 + at, "127.0.0.1");
    for (const socket of [client, node]) socket.on("error", () => {});
    client.pipe(node).pipe(client);
  });
  await new Promise((done) => server.listen(6380, `10.0.0.${at + 1}`, done));
}
console.log("listening");
"""


def make_run():
    """Returns the command that `make run` executes."""
    [recipe] = re.findall(r"^run:.*\n\t@(.+)", (ROOT / "Makefile").read_text(), re.M)
    return recipe.replace("$(BIN)", ".venv/bin")


def paste(machine, steps):
    """Runs the commands in one shell without pausing between them, as pasting a block does, and returns the output."""
    lines = ["trap 'kill $(jobs -p); wait' EXIT", *(step.line for step in steps)]
    return machine.program("bash -e", "pasted.sh", "\n".join(lines))


@pytest.fixture
def new_machine(tmp_path):
    with machines(tmp_path, 1) as [machine]:
        yield machine


@pytest.fixture(scope="module")
def laptop(tmp_path_factory):
    with machines(tmp_path_factory.mktemp("first"), 1) as [machine]:
        machine.start(make_run()).wait_for("\nready\n")
        machine.run(block("apps", "app add name=Shop"))  # the samples must still work after a reader adds an app
        yield machine


@pytest.fixture(scope="module")
def application(laptop):
    """The laptop, with the nodes at 10.0.0.1 to 10.0.0.3."""
    laptop.run("ip address add 10.0.0.2/32 dev lo\nip address add 10.0.0.3/32 dev lo")
    laptop.write("tunnels.mjs", TUNNELS)
    laptop.start("node tunnels.mjs").wait_for("listening")
    return laptop


@pytest.mark.needs("script")
def test_a_terminal_shows_what_the_tutorial_says_to_wait_for(new_machine):
    """`make run` prints different text to a terminal than to a pipe, so this test gives it a pseudo-terminal."""
    [paragraph] = [each for each in GUIDES["tutorial"].read_text().split("\n\n") if each.startswith("Run `make run`")]
    _, *awaited = re.findall(r"`([^`]+)`", paragraph)
    assert awaited
    terminal = new_machine.start(f"script --quiet --flush --command '{make_run()}' /dev/null < <(sleep 300)")
    for text in awaited:
        terminal.wait_for(text)
    new_machine.redis("PUBLISH lobby hello")


def test_the_pip_block_works_when_pasted_as_a_whole(new_machine):
    _create_environment, _install, *steps = commands(block("install", "python3 -m venv bus"))
    new_machine.run("ln -s .venv bus")
    assert re.fullmatch(r"\d+-0\nhello\n", paste(new_machine, steps))


def test_the_secure_cluster_block_works_when_pasted_as_a_whole(new_machine):
    *steps, doctor = commands(block("install", "riverbus init localhost"))
    assert " doctor " in doctor.line  # left out, because it fails if it has a warning about the test machine
    assert re.search(r"^\d+-0\nhello\n", paste(new_machine, steps), re.M)


def test_the_first_laravel_block_works_when_pasted_as_a_whole(new_machine):
    assert "REVERB_APP_SECRET=" in paste(new_machine, commands(block("laravel", "app add name=Shop")))


def test_the_readme_follows_a_channel_publishes_and_reads_it(laptop):
    follow, publish, read = block("README", "riverbus sub chat").splitlines()
    follower = laptop.start(follow)
    laptop.retry("redis-cli -p 6380 pubsub numsub chat", "chat\n1")
    assert re.fullmatch(r"\d+-\d+\n", laptop.run(publish))
    follower.wait_for("hello\n").stop()
    assert laptop.run(read).endswith("hello\n")
    assert block("README", "FastAPI()") == (ROOT / "examples/hello/main.py").read_text()
    install, serve = block("README", "uvicorn").splitlines()
    laptop.environment.install(install)
    (laptop.home / "examples").symlink_to(ROOT / "examples")
    backend = laptop.start(serve).wait_for("Uvicorn running")
    laptop.run("curl --silent --fail --request POST 127.0.0.1:8000/say?text=again")
    assert laptop.run(read).endswith("hello\nagain\n")
    links = re.findall(r"<(http://127\S+)>", GUIDES["README"].read_text())
    assert links
    for link in links:
        assert "<title>" in laptop.run(f"curl --silent --fail --location {link}")
    backend.stop()


def test_all_blocks_of_redis_commands_are_accepted(laptop):
    listed = [each.text for guide in GUIDES for each in blocks(guide) if each.has_redis_commands]
    replies = laptop.redis("".join(listed))
    assert '"job-1"' in replies
    assert '"ann@example.com"' in replies


def test_the_redis_commands_in_prose_do_what_it_says(laptop):
    laptop.redis(inline("history-on-disk", "BUS.RULE SET"))
    assert "disk" in laptop.redis("BUS.RULE LIST")
    laptop.redis(inline("redis-clients", "CONFIG SET sentinel-masters"))
    assert '"orders"' in laptop.redis("SENTINEL MASTERS")
    assert "127.0.0.1" in laptop.redis(inline("redis-clients", "SENTINEL GET-MASTER"))
    rooms = "SADD room:7:users ann\nSADD room:8:users ann\n"
    assert '"ann"' in laptop.redis(rooms + inline("collections", "SINTER"))
    job = "SELECT 1\nXADD jobs 1-0 to ann\nXGROUP CREATE jobs mailers 0\nXREADGROUP GROUP mailers one STREAMS jobs >\n"
    acknowledge = re.sub(r"\bID\b", "1-0", inline("keys-and-streams", "XACKDEL"))
    assert laptop.redis(f"{job}{acknowledge}\nXLEN jobs").endswith("(integer) 0\n")


def test_any_redis_client_writes_an_answer(laptop):
    key = inline("browser-streams", "1:stream:").removeprefix("1:")
    close = inline("browser-streams", "BUS.CLOSE").replace("key", key)
    laptop.redis(f"""XADD {key} * data '"Hello"'\nEXPIRE {key} 3600\n{close}""")
    reply = laptop.run("curl --silent --include --oauth2-bearer app-secret 127.0.0.1:6001/streams/app-key/runs/7")
    assert "stream-closed: true" in reply.lower()
    assert reply.endswith('["Hello"]')


def test_the_live_views_find_the_nodes(laptop):
    assert "leader" in laptop.run(inline("monitoring", "riverbus status"))
    top = block("monitoring", "$ riverbus top")
    assert top.splitlines()[2].split() in [line.split() for line in laptop.run(top).splitlines()]
    console = laptop.start(inline("monitoring", "riverbus console")).wait_for("#token=")
    assert console.stop() == 0


def test_a_missed_message_is_explained(laptop):
    laptop.run("ln -s riverbus-data/dev/node-1 data1")
    billing = laptop.start("riverbus sub chat --since 0-0 --url 'redis://127.0.0.1:6380?client_name=billing'")
    laptop.redis("PUBLISH chat first")
    billing.wait_for("first").stop()
    missed = laptop.run("riverbus pub chat second").strip()
    assert missed in laptop.run(inline("finding-a-message", "riverbus explain chat"))
    timeline = laptop.run(re.sub(r"\d{13}-0", missed, block("finding-a-message", "committed and applied")))
    assert re.search("client billing .* was not subscribed", timeline)
    assert "not delivered: it was not subscribed" in laptop.run(block("finding-a-message", "--missing billing"))


def test_a_message_is_erased(laptop):
    laptop.redis("PUBLISH CHANNEL mistake")
    message = json.loads(laptop.run(inline("troubleshooting", "riverbus log")))
    laptop.start(inline("troubleshooting", "riverbus erase").replace("ID", message["id"]))
    eventually(lambda: laptop.redis("BUS.LEN CHANNEL") == "(integer) 0\n", "the message is gone")


@pytest.mark.needs("promtool")
def test_prometheus_takes_the_alerts(laptop):
    laptop.run(block("monitoring", "config dashboard"))
    assert json.loads((laptop.home / "riverbus.json").read_text())["panels"]
    laptop.write("prometheus.yml", "rule_files: [riverbus.rules.yml]\n")
    assert "rules found" in laptop.run("promtool check config prometheus.yml")


@pytest.mark.needs("node", MODULES / "pusher")
def test_a_browser_gets_its_first_event(laptop):
    subscribed = 'pusher.channel("chat").bind("pusher:subscription_succeeded", () => console.log("subscribed"));'
    laptop.write("browser.mjs", 'import Pusher from "pusher-js";\n' + block("browsers", "wsHost") + subscribed)
    browser = laptop.start("node browser.mjs").wait_for("subscribed")
    backend = 'import Pusher from "pusher";\n' + block("browsers", "appId") + 2 * block("browsers", "idempotency_key")
    laptop.program("node", "backend.mjs", backend)
    laptop.run(inline("browsers", "--event news"))
    browser.wait_for("{ text: 'hello' }\nhello\n").stop()
    assert laptop.redis("BUS.LEN orders") == "(integer) 1\n"


@pytest.mark.needs("node", MODULES / "ioredis")
def test_the_clients_for_node_publish(application):
    imports = 'import Redis from "ioredis"; import { createCluster, createSentinel } from "redis"; const made = [];\n'
    sample = re.sub(r"(?m)^(?=new |create)", "made[made.length] = ", block("redis-clients", "createSentinel"))
    use = """for (const client of made) {
      if (!client.status) await client.connect();
      await client.publish("node", "hello");
    }
    process.exit();"""
    application.program("node", "clients.mjs", imports + sample + use)
    assert application.redis("BUS.LEN node") == "(integer) 4\n"


@pytest.mark.needs("node", "php", "ruby")
def test_the_clients_for_php_and_ruby_publish(application):
    php = block("redis-clients", "getMasterAddrByName").replace("new RedisCluster", "$cluster = new RedisCluster")
    assert application.program("php", "a.php", f"<?php {php} $cluster->publish('two', 'a'); echo $host;") == "127.0.0.1"
    ruby = block("redis-clients", "Redis.new")
    application.program("ruby", "a.rb", f"require 'redis'\nclient = {ruby}client.publish('two', 'b')")
    assert application.redis("BUS.LEN two") == "(integer) 2\n"


@pytest.mark.needs("node", HAPROXY, CLIENTS / "bin/python")
def test_glide_publishes_through_haproxy_and_in_cluster_mode(application):
    application.write("haproxy.cfg", block("redis-clients", "listen riverbus"))
    proxy = application.start("haproxy -db -f haproxy.cfg")
    application.retry("redis-cli -h proxy ping", "PONG")
    sample = re.sub(r"(?m)^await .*", r"await (\g<0>).publish('a', 'glide')", block("redis-clients", "GlideClient"))
    body = re.sub(r"(?m)^", "    ", sample)
    program = f"import asyncio\nfrom glide import *\nasync def main():\n{body}\nasyncio.run(main())"
    application.program(CLIENTS / "bin/python", "clients.py", program)
    assert application.redis("BUS.LEN glide") == "(integer) 2\n"
    proxy.stop()


@pytest.mark.needs("redis-server")
def test_a_subscriber_moves_from_redis_and_misses_nothing(laptop):
    old = laptop.start("redis-server --bind 127.0.0.1 --save ''").wait_for("Ready to accept")
    bridge = laptop.start(inline("moving-from-redis", "riverbus bridge redis:")).wait_for("the bridge is open")
    [prepare] = commands(block("moving-from-redis", "--prepare"))
    assert laptop.run(prepare.line) == prepare.output
    laptop.run("redis-cli -h old.example publish orders.7 paid")
    laptop.retry("redis-cli -p 6380 bus.len orders.7", "1")
    laptop.write("billing.txt", "CLIENT SETNAME durable:billing\nPSUBSCRIBE orders.*\n")
    laptop.start("redis-cli -h bus.example -p 6380 < billing.txt").wait_for("paid").stop()
    assert bridge.stop() == 0
    old.stop()
