"""Follows the guides of docs/operate, with each node on a machine of its own."""

from __future__ import annotations

import json
import re
import shutil
import signal
import tomllib

import pytest

from tests.docs.guides import block, commands, inline
from tests.docs.machines import machines

pytestmark = [pytest.mark.needs("curl", "redis-cli", "openssl"), pytest.mark.timeout(300)]

CONFIG = "/etc/riverbus/riverbus.toml"
FOUNDERS = "--cluster 1=10.0.0.1:7380,2=10.0.0.2:7380,3=10.0.0.3:7380"
EDGE_SECRET = "the-secret-of-an-edge-which-is-long-enough"


class Operator:
    """Has five machines with the same files, by their numbers."""

    def __init__(self, five):
        self.at = dict(enumerate(five, 1))
        self.nodes = {}
        self.config = block("install", "[[user]]") + block("edges", "[gateway]") + block("ports", "[sentinel]")
        certificate, key = five[0].make_certificate("bus-1", "bus-2", "bus-3")
        for number, machine in self.at.items():
            machine.write(CONFIG, self.config)
            machine.write("/etc/riverbus/secret", "the-secret-of-the-cluster-which-is-long-enough")
            machine.write("/etc/riverbus/edge-secrets", EDGE_SECRET)
            machine.write("/etc/riverbus/node.pem", certificate)
            machine.write("/etc/riverbus/node.key", key)
            machine.write("ca.pem", certificate)
            machine.variables["RIVERBUS_NODE_DATA"] = str(machine.home / "var/lib/riverbus")
            machine.variables["RIVERBUS_URL"] = f"redis://:secret@10.0.0.{number}:6380"

    def start(self, number, data="/var/lib/riverbus"):
        """Starts a node as the guide starts node 4. The first three found the cluster."""
        line = re.sub(r"\b4\b", str(number), block("cluster", "--node-id 4")).replace("/var/lib/riverbus", data)
        self.nodes[number] = self.at[number].start(re.sub(r"--join \S+", FOUNDERS, line) if number <= 3 else line)

    def lose_disk(self, number):
        self.nodes[number].stop(signal.SIGKILL)
        shutil.rmtree(self.at[number].home / "var/lib/riverbus")

    def found(self):
        for number in (1, 2, 3):
            self.start(number)
        for number in (1, 2, 3):
            self.at[number].wait_until_ready()
        self.at[1].run("riverbus pub chat hello")

    def inspect(self):
        first = self.at[1]
        [members] = commands(block("cluster", "member list"))
        assert _without_leader(first.run(members.line)) == _without_leader(members.output)
        [upgrade] = commands(block("upgrading", "upgrade status"))
        assert first.run(upgrade.line).split()[:8] == upgrade.output.split()[:8]  # the headings, and node 1
        assert "10.0.0." in first.run("redis-cli -p 26379 -a 'only for discovery' sentinel master mymaster")
        load = first.start("redis-cli -h bus-1 -p 6380 -a secret -r 3000 -i 0.02 publish load a")
        summary = first.run(block("tracing", "riverbus trace"))
        load.stop()
        assert "rounds led by node" in summary
        assert json.loads((first.home / "trace.json").read_text())

    def add_a_user_and_change_its_password(self):
        first = self.at[1]
        user = block("security", "[[user]]")
        billing = "redis-cli -h bus-1 -p 6380 --no-auth-warning --user billing --pass"
        first.write(CONFIG, self.config + user)
        first.run(inline("security", "riverbus config reload"))
        assert "NOPERM" in first.run(f"{billing} test publish chat a")
        subscriber = first.start(f"{billing} test subscribe news.today").wait_for("subscribe\nnews.today")
        hashed = first.run("echo changed | " + inline("security", "config password")).strip()
        first.write(CONFIG, self.config + user.replace(tomllib.loads(user)["user"][0]["password"], hashed))
        first.run(inline("security", "riverbus config reload"))
        assert "WRONGPASS" in first.run(f"{billing} test ping")
        assert first.run(f"{billing} changed publish news.today a") == "1\n"
        first.run("redis-cli -h bus-1 -p 6380 -a secret " + inline("security", "CLIENT KILL USER") + " billing")
        assert "closed" in subscriber.finish(codes=(1,))
        first.write(CONFIG, self.config)
        first.run(inline("security", "riverbus config reload"))

    def run_an_edge(self):
        machine = self.at[5]
        machine.write("secret", EDGE_SECRET)
        edge = machine.start(block("edges", "--homes"))
        machine.wait_until_ready()
        assert machine.run("riverbus log chat --url redis://:secret@127.0.0.1:6380") == "hello\n"
        assert edge.stop() == 0

    def grow_and_shrink(self):
        first = self.at[1]
        self.start(4)
        self.start(5)
        assert len(re.findall(r"^\d +voter", first.run(inline("cluster", "member add")), re.M)) == 5
        assert "drained" in first.run(inline("cluster", "riverbus drain"))
        assert re.search(r"^5 +voter +1/1 +0", first.run(inline("cluster", "transfer 0 5")), re.M)
        first.run(inline("cluster", "transfer 0 auto"))
        assert "drained" not in first.run(inline("cluster", "riverbus drain") + " " + inline("cluster", "--end"))
        first.run(inline("cluster", "member remove"))
        for number in (4, 5):
            self.nodes[number].finish(codes=(4,))

    def restart_a_node(self):
        self.nodes[3].stop(signal.SIGKILL)
        [doctor] = commands(block("troubleshooting", "$ riverbus doctor"))
        in_a_pipe = "\t".join(line.lstrip("✗→ ") for line in doctor.output.splitlines()[:3])
        self.at[1].retry(doctor.line, in_a_pipe)
        self.start(3)
        self.at[3].wait_until_ready()

    def replace_a_disk(self):
        self.lose_disk(2)
        self.start(2)
        assert re.search(r"^2\.1 +voter", self.at[1].run(inline("cluster", "member replace")), re.M)
        assert self.at[2].run("riverbus log chat") == "hello\n"

    def back_up(self):
        first = self.at[1]
        assert "a whole backup" in first.run(block("backup", "backup verify"))
        run, listing = commands(block("backup", "backup run"))
        first.run(run.line)
        assert ".backup.zst" in first.run(listing.line)

    def salvage(self):
        self.lose_disk(1)
        self.lose_disk(2)
        self.nodes[3].stop(signal.SIGKILL)
        salvage, restore = commands(block("backup", "riverbus-new"))
        self.at[3].run(f"echo 2 | {salvage.line}")
        assert "replace OLD.toml with the old configuration file" in self.at[3].run(restore.line)
        self.start(3, data="/var/lib/riverbus-new")
        self.at[3].wait_until_ready()
        assert "hello\n" in self.at[3].run("riverbus log chat")
        assert self.nodes[3].stop() == 0

    def restore(self):
        first = self.at[1]
        first.write("riverbus.toml", self.config)
        printed = first.run(inline("backup", "riverbus restore friday"))
        first.start(re.search(r"riverbus serve .*", printed)[0])
        first.wait_until_ready()
        assert "hello\n" in first.run("riverbus log chat --url redis://:secret@127.0.0.1:6380")


def _without_leader(table):
    return [word for word in table.split() if word != "0"]


def test_a_cluster_is_changed_backed_up_lost_and_restored(tmp_path):
    with machines(tmp_path, 5) as five:
        operator = Operator(five)
        operator.found()
        operator.inspect()
        operator.add_a_user_and_change_its_password()
        operator.run_an_edge()
        operator.grow_and_shrink()
        operator.restart_a_node()
        operator.replace_a_disk()
        operator.back_up()
        operator.salvage()
        operator.restore()


@pytest.mark.variation
def test_a_cluster_from_init_serves_an_edge_and_gets_another_authority(tmp_path):
    def start(number):
        return four[number - 1].start(f"riverbus serve --config node-{number}/riverbus.toml")

    with machines(tmp_path, 4) as four:
        init, edge = commands(block("edges", "riverbus init"))
        desk = four[3]
        desk.run(init.line)
        for machine in four:
            machine.run(f"cp -a {desk.home}/riverbus-cluster/* .")
            machine.variables["RIVERBUS_NODE_WORKERS"] = "0"
        nodes = [start(number) for number in (1, 2, 3)]
        running_edge = desk.start(edge.line)
        desk.wait_until_ready("https")
        assert running_edge.stop() == 0

        # "To change the peer CA" of security.md. The restart at the end needs new links.
        desk.run("riverbus init bus-1 bus-2 bus-3 --dir new")
        for step in ("cat {new}/ca.pem >> {own}/ca.pem", "cp {new}/node.* {own}", "cp {new}/ca.pem {own}"):
            for number, (machine, node) in enumerate(zip(four[:3], nodes, strict=True), 1):
                machine.run(step.format(new=desk.home / f"new/node-{number}", own=f"node-{number}"))
                node.send(signal.SIGHUP)
        assert nodes[2].stop() == 0
        start(3)
        four[2].wait_until_ready("https")


def test_a_node_starts_with_automatic_workers(tmp_path):
    with machines(tmp_path, 1) as [machine]:
        machine.start(block("workers", "--workers auto"))
        machine.wait_until_ready()
        assert machine.redis("PING") == "PONG\n"


def test_the_commands_after_pip_install_keep_a_message(tmp_path):
    """tests/deploy/test_packages.py has the build that pip would start."""
    _, _, serve, publish, read = commands(block("install", "python3 -m venv bus"))
    with machines(tmp_path, 1) as [machine]:
        machine.run("ln -s .venv bus")
        machine.start(serve.line)
        machine.wait_until_ready()
        assert re.fullmatch(r"\d+-0\n", machine.run(publish.line))
        assert machine.run(read.line) == read.output
