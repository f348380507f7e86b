"""Builds the setup of docs/operate/production.md as printed, and takes real clients through its failures."""

from __future__ import annotations

import json
import re
import signal
import sys

import pytest

from tests.docs.guides import ROOT, block, inline
from tests.docs.hosts import Host
from tests.docs.machines import MODULES, eventually, machines
from tests.kit.s3 import BUCKET

pytestmark = [
    pytest.mark.full,
    pytest.mark.needs("curl", "openssl", "node", "prometheus", "/usr/sbin/haproxy", "/usr/sbin/iptables"),
    pytest.mark.needs(MODULES / "pusher-js", MODULES / "ioredis"),
    pytest.mark.timeout(600),
]

ADMIN = "sudo -u riverbus riverbus"
COPIES = range(3)  # of each kind of listener, so that HAProxy spreads them over the nodes
S3 = """
from tests.kit.s3_mock import MockS3
server = MockS3(("10.0.0.6", 9000))
print("listening")
server.serve_forever()
"""
# Each listener prints a line with a number for each event.
BROWSER = """
const channel = pusher.subscribe("orders");
channel.bind("pusher:subscription_succeeded", () => console.log("subscribed"));
channel.bind("pusher:gap", () => console.log("gap")).bind("paid", ({ number }) => console.log(number));
"""
IOREDIS = """
redis.on("message", (_, number) => console.log(number));
await redis.subscribe("orders");
console.log("subscribed");
"""
REDIS_PY = """
pubsub = bus.pubsub()
pubsub.subscribe("orders")
for message in pubsub.listen():
    print(message["data"].decode() if message["type"] == "message" else "subscribed")
"""
# Publishes each number over HTTP and with ioredis, until both succeed. Then it prints the number.
BACKEND = """
import Pusher from "pusher";
import { setTimeout as pause } from "node:timers/promises";
const { PUSHER_APP_ID: appId, PUSHER_APP_KEY: key, PUSHER_APP_SECRET: secret, PUSHER_HOST: host } = process.env;
const pusher = new Pusher({ appId, key, secret, host, useTLS: true });
async function insist(publish) {
  for (let attempt = 0; attempt < 3000; attempt++) {
    try {
      return await publish();
    } catch (error) {
      console.log("failed:", error.message);
      await pause(100);
    }
  }
  process.exit(1);
}
for (let number = 1; number <= 30000; number++) {
  await insist(() => pusher.trigger("orders", "paid", { number }, { idempotency_key: `order-${number}` }));
  if (process.argv[2]) await insist(() => redis.publish("orders", number));
  console.log(number);
  await pause(50);
}
"""


def numbers(job):
    return [int(number) for number in re.findall(r"^(\d+)\n", job.output, re.M)]


class Site:
    """An app with its backend and its listeners."""

    def __init__(self, desk, settings, has_redis):
        self.settings = dict(re.findall(r"^(PUSHER_\w+)=(.*)", settings, re.M))
        desk.variables |= self.settings
        page = block("production", "resumable(").replace("KEY", self.settings["PUSHER_APP_KEY"]) + BROWSER
        ioredis, redis_py = block("production", "ioredis"), block("production", "redis.backoff")

        def start(interpreter, name, text):
            desk.write(name, text.replace("durable:", f"durable:{name}-"))
            return desk.start(f"{interpreter} {name} {'redis' * has_redis}")

        self.browsers = [start("node", f"page-{n}.mjs", page) for n in COPIES]
        plain = [start("node", f"plain-{n}.mjs", page.replace("= resumable(", "= (")) for n in COPIES]
        self.subscribers = [start("node", f"io-{n}.mjs", ioredis + IOREDIS) for n in COPIES if has_redis]
        self.subscribers += [start("python", f"py-{n}.py", redis_py + REDIS_PY) for n in COPIES if has_redis]
        self.listeners = [*self.browsers, *plain, *self.subscribers]
        for listener in self.listeners:
            listener.wait_for("subscribed")
        self.backend = start("node", "backend.mjs", ioredis * has_redis + BACKEND)

    def wait_for_recovery(self, what):
        """Waits until every listener has an event that was published after this call."""
        target = len(numbers(self.backend)) + 2
        for listener in self.listeners:
            eventually(lambda it=listener: max(numbers(it), default=0) >= target, f"events arrive after {what}")

    def assert_nothing_is_lost(self, what):
        self.wait_for_recovery(what)
        for browser in self.browsers:
            assert (seen := numbers(browser)) == list(range(1, len(seen) + 1)), what
        for subscriber in self.subscribers:  # at least once
            assert (seen := set(numbers(subscriber))) == set(range(1, len(seen) + 1)), what


class Production:
    def __init__(self, hosts):
        *self.nodes, self.front, self.edges, self.desk = hosts

    def build(self):
        """Returns the settings of the app that the guide adds."""
        desk, front = self.desk, self.front
        desk.environment.install("pip install redis")
        desk.write("bucket.py", S3)
        desk.start(f"env PYTHONPATH={ROOT} {sys.executable} bucket.py").wait_for("listening")
        (desk.home / "deploy").symlink_to(ROOT / "deploy")
        generate = block("production", "--proxy").replace("https://s3.example.com", "http://10.0.0.6:9000")
        desk.script(generate.replace("my-bucket", BUCKET))
        desk.run(block("production", "10.0.0.3:"))
        for node in self.nodes:
            node.run(block("production", "cp -rT"))
        self.wait_until_healthy()
        printed = self.nodes[0].run(block("production", "name=Shop"))
        assert f"s3://{BUCKET}/riverbus/" in printed
        certificate, key = front.make_certificate("bus.example.com")
        front.write("fullchain.pem", certificate)
        front.write("privkey.pem", key)
        front.run(block("production", "both.pem"))
        desk.write("public.pem", certificate)
        desk.run("cp riverbus-cluster/client/ca.pem .")
        password = (desk.home / "riverbus-cluster/client/shop-password").read_text().strip()
        desk.variables |= {"NODE_EXTRA_CA_CERTS": "public.pem", "REDIS_PASSWORD": password}
        desk.retry("curl -s --cacert public.pem https://bus.example.com/up", "OK")
        return printed

    def wait_until_healthy(self):
        for number in (1, 2, 3):
            self.desk.retry(f"curl -skm 2 https://10.0.0.{number}:9601/readyz", '"ready":true')

    def wait_until_monitored(self, count):
        def are_all_up():
            answer = self.front.run("curl -s http://localhost:9090/api/v1/targets", range(256))
            targets = json.loads(answer)["data"]["activeTargets"] if answer.startswith("{") else []
            return [target["health"] for target in targets] == ["up"] * count

        eventually(are_all_up, f"Prometheus scrapes {count} processes")
        assert '"alerting"' in self.front.run("curl -s http://localhost:9090/api/v1/rules")

    def connections(self, node, port):
        """Returns HAProxy's ends of its lasting connections to a port of this node."""
        command = f"ss -Htn state established dst 10.0.0.4 sport {port}"
        first, second = (set(re.findall(r"10\.0\.0\.4:\d+", node.run(command))) for _ in range(2))
        return first & second

    def busiest(self):
        """Returns the node at which a failure affects the most clients of both protocols."""
        return max(self.nodes, key=lambda node: len(self.connections(node, 6001)) * len(self.connections(node, 6380)))

    def deploy(self):
        for node in self.nodes:
            node.run(inline("production", "restart riverbus"))
            self.wait_until_healthy()

    def add_edges(self):
        self.desk.run(block("production", "--edge") + block("production", "10.0.0.3:"))
        for node in self.nodes:
            node.run(block("production", "cp -rT"))
        self.deploy()
        self.edges.run(block("production", "cp -r edge"))
        for port in (6001, 6002):
            self.desk.retry(f"curl -sk -w %{{http_code}} https://10.0.0.5:{port}/ready", "200")
        self.front.run(block("production", "both.pem"))

    def restore(self, late_site):
        first = self.nodes[0]
        self.front.run(inline("production", "stop haproxy"))
        self.edges.run(inline("production", "stop riverbus-edge"))
        for node in self.nodes:
            node.run(block("production", "mv -T"))
        first.run(block("production", "--newest"))
        for node in self.nodes:
            node.run(inline("production", "systemctl start riverbus"))
            first.retry(f"{ADMIN} app list", "Shop")
        first.run(inline("production", "member add"))
        assert "Blog" not in first.run(inline("production", "app list"))
        first.variables |= late_site.settings
        first.run(block("production", "name=Blog"))
        self.edges.run(inline("production", "start riverbus-edge"))
        self.front.run(inline("production", "start haproxy"))


def test_clients_survive_a_deploy_a_kill_a_freeze_dropped_packets_a_lost_disk_and_a_restore(tmp_path):
    with machines(tmp_path, 6, Host) as hosts:
        production = Production(hosts)
        shop = Site(production.desk, production.build(), has_redis=True)
        shop.assert_nothing_is_lost("the start")

        production.deploy()
        shop.assert_nothing_is_lost("a deploy")
        assert "failed" not in shop.backend.output
        assert not [job.output for job in shop.subscribers if "NOPERM" in job.output]
        production.wait_until_monitored(3)

        node = production.busiest()
        node.signal("riverbus", signal.SIGKILL)
        shop.assert_nothing_is_lost("a kill")
        node.run(inline("production", "systemctl start riverbus"))
        production.wait_until_healthy()

        node = production.busiest()
        node.signal("riverbus", signal.SIGSTOP)
        shop.assert_nothing_is_lost("a freeze")
        node.signal("riverbus", signal.SIGCONT)
        production.wait_until_healthy()

        node = production.busiest()
        node.run("iptables -A INPUT -j DROP\niptables -A OUTPUT -j DROP")
        shop.assert_nothing_is_lost("dropped packets")
        node.run("iptables -F")
        production.wait_until_healthy()

        node = production.busiest()
        subscribers = production.connections(node, 6380)
        production.front.run(inline("production", "reload haproxy"))
        shop.assert_nothing_is_lost("a reload")
        assert production.connections(node, 6380) >= subscribers, "a reload disconnects nobody"
        node.signal("riverbus", signal.SIGSTOP)
        shop.assert_nothing_is_lost("a freeze after a reload")
        node.signal("riverbus", signal.SIGCONT)
        production.wait_until_healthy()

        first, second, _ = production.nodes
        second.signal("riverbus", signal.SIGKILL)
        second.run("rm -r /var/lib/riverbus /etc/riverbus\n" + block("production", "cp -rT"))
        first.run(inline("production", "member replace"))
        production.wait_until_healthy()
        shop.assert_nothing_is_lost("a lost disk")

        production.add_edges()
        shop.assert_nothing_is_lost("adding edges")

        first.run(f"{ADMIN} backup run")
        blog = Site(production.desk, first.run(f"{ADMIN} app add name=Blog"), has_redis=False)
        blog.assert_nothing_is_lost("adding an app")
        production.restore(blog)
        shop.wait_for_recovery("a restore")
        blog.wait_for_recovery("a restore")
        production.wait_until_monitored(5)
