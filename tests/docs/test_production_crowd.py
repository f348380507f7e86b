"""A small model of a large crowd in the setup of docs/operate/production.md: the nodes have little CPU time."""

import re
import signal
from contextlib import ExitStack

from tests.docs import test_production
from tests.docs.guides import block
from tests.docs.hosts import Host
from tests.docs.machines import eventually, machines
from tests.docs.test_production import Production

pytestmark = test_production.pytestmark

BROWSERS = 1800
CPU_SHARE = 0.2
# The guide's page without `resumable`, whose random delays would spread the crowd. Browsers arrive 20 at a time.
CROWD = """
import tls from "node:tls";
// One context with the curve that browsers use, or Node.js would be slower than the throttled nodes.
const secureContext = tls.createSecureContext({ ecdhCurve: "X25519" }), connect = tls.connect;
tls.connect = (options, onConnect) => connect({ ...options, secureContext }, onConnect);

let arrivals = 0;
function arrive() {
  if (arrivals++ >= BROWSERS) return;
  const pusher = new Pusher(KEY, options);
  pusher.subscribe("orders").bind("pusher:subscription_succeeded", () => console.log("subscribed"));
  pusher.connection.bind("state_change", ({ previous }) => previous === "connected" && console.log("disconnected"));
  pusher.connection.bind("connected", function first() {
    pusher.connection.unbind("connected", first);
    arrive();
  });
}
for (let n = 0; n < 20; n++) arrive();
"""
# Opens a new connection for each publish, and never retries.
BACKEND = """
import Pusher from "pusher";
import { Agent } from "node:https";
import { setTimeout as pause } from "node:timers/promises";
const pusher = new Pusher({ appId: APP_ID, key: KEY, secret: SECRET, host: HOST, useTLS: true, agent: new Agent() });
for (let number = 0; number < 3000; number++) {
  console.log(await pusher.trigger("audit", "paid", {}).then(() => "published", (error) => `failed: ${error}`));
  await pause(100);
}
"""


def wait_for_lines(job, line, count):
    """Waits for as long as further lines arrive, so that the machine's speed does not matter."""
    while (seen := job.output.count(line)) < count:
        eventually(lambda seen=seen: job.output.count(line) > seen, f"more than {seen} of {count} lines {line!r}")


def test_only_the_browsers_of_a_killed_node_reconnect_and_publishes_continue(tmp_path):
    with machines(tmp_path, 6, Host) as hosts, ExitStack() as quotas:
        production = Production(hosts)
        settings = re.findall(r"^PUSHER_(?:APP_(?!ID))?(\w+)=(.*)", production.build(), re.M)
        constants = "".join(f'const {name} = "{value}";\n' for name, value in [*settings, ("BROWSERS", BROWSERS)])
        page = block("production", "resumable(").partition("const pusher")[0]
        production.desk.write("crowd.mjs", page + constants + CROWD)
        production.desk.write("backend.mjs", constants + BACKEND)
        crowd = production.desk.start("node crowd.mjs")
        wait_for_lines(crowd, "subscribed", BROWSERS)
        before = {node: production.connections(node, 6001) for node in production.nodes}
        assert sum(map(len, before.values())) >= BROWSERS

        def is_follower(node):
            return "follower" in node.run(f"{test_production.ADMIN} status --data /var/lib/riverbus")

        victim = max(filter(is_follower, production.nodes), key=lambda node: len(before[node]))
        survivors = [node for node in production.nodes if node is not victim]
        for node in survivors:
            quotas.enter_context(node.cpu_quota("riverbus", CPU_SHARE))
        victim.signal("riverbus", signal.SIGKILL)
        backend = production.desk.start("node backend.mjs")
        wait_for_lines(crowd, "disconnected", len(before[victim]) // 2)
        while (subscribed := crowd.output.count("subscribed")) < BROWSERS + crowd.output.count("disconnected"):
            wait_for_lines(crowd, "subscribed", subscribed + 1)
            assert crowd.output.count("disconnected") <= len(before[victim]), "only the victim's browsers leave"
        wait_for_lines(backend, "published", 3)

        for node in survivors:
            assert len(before[node] - production.connections(node, 6001)) <= 1, "all stay, except an idle one of curl"
        assert "failed" not in backend.output
