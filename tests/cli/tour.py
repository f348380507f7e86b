"""Runs every command of the command line, as `processes.PROGRAM`, against the cluster of stocked.py."""

import asyncio
import json
import os
import pty
import signal
import sqlite3
import subprocess
from contextlib import closing, suppress

import httpx2

from tests.cli.stocked import TOKEN, TYPED
from tests.kit import launcher, processes
from tests.kit.deadlines import deadline, within
from tests.kit.polling import wait_readable
from tests.kit.processes import DEADLINE_S, read_line, started, stop

PIPE, JSON, TERMINAL = FORMS = ("pipe", "json", "terminal")
NAME = os.fsdecode(TYPED)


class Tour:
    def __init__(self, stocked, path):
        self.cluster, self.edge, self.pusher_url = stocked
        self.path = path
        self.lines = [node.command for node in (*self.cluster.nodes, self.edge)]  # of all commands that have run
        self.url = ("--url", self.cluster.url)
        self.data = ("--data", self.cluster.node(1).data)
        self.admin = ("--admin", ",".join(f"127.0.0.1:{node.admin_port}" for node in self.cluster.nodes))
        self.admin += ("--token", TOKEN)
        self._run_fresh = set()
        self._cores = asyncio.Semaphore(2)

    async def run(self, line, *more, shows="", forms=(PIPE,), codes=(0,), stdin=b""):
        """The output has `shows` in each of the forms. Returns the last one."""
        self.lines.append(line)
        name = line.split()[0]
        for form in forms:
            is_fresh = name not in self._run_fresh  # a fork would hide an import that the command lacks
            self._run_fresh.add(name)
            words = [*line.split(), *map(str, more), *["--json"] * (form == JSON)]
            async with self._cores:
                code, said, problems = await asyncio.to_thread(_outcome, words, stdin, form == TERMINAL, is_fresh)
            assert code in codes, (words, form, said, problems)
            assert b"Traceback" not in problems, (words, form, problems)
            assert shows.encode() in said, (words, form, said, problems)
            assert form == PIPE or b"\x1b[2J" not in said, (words, form, said)
            if form == JSON:
                assert all(json.loads(each) for each in said.splitlines())
        return said

    async def everything(self):
        await together(self.status(), self.watch(), self.use(), self.with_odd_arguments(), self.offline())
        await self.outbox()
        await self.apps()
        await self.change()
        await self.recover()

    async def outbox(self):
        file = self.path / "shop.sqlite3"
        url = f"sqlite:///{file}"
        schema = await self.run("outbox schema sqlite")
        with closing(sqlite3.connect(file)) as database:
            database.executescript(schema.decode())
        await self.run("outbox reset", url, shows="will reload")
        await self.run("outbox retry", url, shows="another attempt: 0")
        await asyncio.to_thread(self._relay, url)
        await self.run("outbox status", url, shows="waiting: 0")
        await self.run("outbox forget shop --app 1", *self.url, shows="removed the outbox")

    def _relay(self, url):
        self.lines.append("outbox run")
        with started("outbox", "run", url, "--app=1", *self.url) as process:
            assert any(b"is running" in read_line(process) for _ in range(5))  # warnings may come first
            assert stop(process) == 0

    async def status(self):
        await together(
            self.run("status", *self.admin, shows="leader", forms=FORMS),
            self.run("status", *self.data, shows="worker", forms=[TERMINAL]),
            self.run("status --admin", f"127.0.0.1:{self.edge.admin_port}", shows="home: node 2", forms=[TERMINAL]),
        )

    async def watch(self):
        id_ = (await self.run("explain", NAME, *self.data, shows="-")).split()[0].decode()
        await together(
            self.run("explain", NAME, *self.admin, shows=id_, forms=[JSON, TERMINAL]),
            self.run("explain", NAME, id_, *self.data, shows="at", forms=[PIPE, JSON]),
            self._explain_for_a_client_of_the_edge(),
            self.run("doctor", *self.admin, forms=FORMS, codes=(0, 1)),  # a busy machine gets warnings
            self.run("top --once", *self.data, shows="disk.jobs", forms=[JSON, TERMINAL]),
            self.run("member list", *self.data, shows="voter", forms=[PIPE, JSON]),
            self.run("upgrade status", *self.admin, shows="no upgrade is under way", forms=[PIPE, JSON]),
            self.run("trace --seconds 0.2 -o", self.path / "trace.json", *self.data, shows="of 3 nodes"),
            asyncio.to_thread(self._console),
        )

    async def _explain_for_a_client_of_the_edge(self):
        """Runs `explain` until the edge answers. A node waits only 0.4 s for it, and the cores are busy."""
        async with within(DEADLINE_S):
            while True:
                said = await self.run("explain chat --missing distant", *self.data)
                if b"does not answer" not in said:
                    break
        assert b"distant got 2 of 2" in said, said

    def _console(self):
        self.lines.append("console")
        with started("console", *map(str, self.data)) as process:
            url, token = read_line(process).decode().split("/#token=")
            answer = httpx2.get(
                f"{url}/api/channels", headers={"authorization": f"Bearer {token}"}, timeout=deadline(DEADLINE_S)
            )
            assert "disk.jobs" in answer.text
            assert stop(process) == 0

    async def use(self):
        await self.run("pub secrets hello", *self.url, shows="-")
        await together(
            self.run("channels", *self.url, shows="disk.chat", forms=FORMS),
            self.run("log", NAME, *self.url, shows="hello", forms=FORMS),
            self.run("log disk.jobs", *self.url, shows="job", forms=[JSON, TERMINAL]),
            self.run("sub --since 0-0 --count 2", NAME, *self.url, shows="hello", forms=[JSON, TERMINAL]),
            self.run("erase secrets --all --wait 0s", *self.url, shows="1 message erased", codes=(0, 3)),
            self.run("bench --msgs 20 --subscribers 1", *self.url, shows="msgs_per_s", forms=[TERMINAL]),
            self.run("conformance --only ping", self.cluster.url, shows="holds"),
        )

    async def with_odd_arguments(self):
        await together(
            self.run("log apart.jobs", *self.url, shows="job", forms=[JSON]),
            self.run("pub", f"{NAME}2", NAME, *self.url, shows="channel_base64", forms=[JSON]),
            self.run("bench --msgs 20 --channel", f"{NAME}3", *self.url, shows="msgs_per_s", forms=[JSON]),
            self.run("channels", f"{NAME[:6]}*", *self.url, shows="typed"),
            self.run("explain chat --missing", NAME, *self.data, shows="no client of this name"),
            self.run("backup save", self.path / NAME, *self.data, shows="typed", forms=[JSON]),
        )

    async def offline(self):
        stores = "tests.fuzz.stores"
        compared = (f"{stores}:Store", "--reference", f"{stores}:ListStore", "--test", f"{stores}:FastStore")
        await together(
            self.run("config default", shows="[limits]"),
            self.run("config dashboard", shows="panels"),
            self.run("config alerts", shows="alert"),
            self.run("config password", stdin=b"secret\n", shows="scrypt"),
            self.run("token --user 42 --read runs/42/*", shows="eyJ"),
            self.run("config check", self.path / "riverbus.toml", shows="ok"),
            self.run("init 127.0.0.1 --dir", self.path / "written", shows="riverbus serve"),
            self.run("sim --nodes 1 --gateways 0 --chaos 0 --rate 5", shows='"failed":0', forms=[JSON]),
            self.run("fuzz --run --examples 2", *compared, shows='"difference":null', forms=[JSON]),
            asyncio.to_thread(self._dev),
        )

    def _dev(self):
        self.lines.append("dev")
        with processes.dev(self.path / "dev", nodes=1) as dev:
            assert stop(dev.process) == 0

    async def apps(self):
        await self.run("app add id=shop name=Shop\x1b[2J", *self.data, shows="PUSHER_APP_SECRET=", forms=[TERMINAL])
        await together(
            self.run("app set shop --rotate", *self.admin, shows='"has_old_secret":true', forms=[JSON]),
            self.run("app show shop", *self.data, shows="name=Shop", forms=[TERMINAL]),
            self.run("app log 1 --no-follow", *self.admin),
            self.run("app list", *self.admin, shows="Shop", forms=[JSON, TERMINAL]),
        )
        await self.run("app remove shop", *self.data, shows="Removed")

    async def change(self):
        await together(
            self.run("config reload", *self.admin, shows="nothing has changed"),
            self.run("upgrade finalize", *self.data, shows="no upgrade is under way"),
        )
        await self.run("member add 4 --learner --wait 0s", *self.data, shows="invited", codes=(3,))
        await self.run("member remove 4", *self.data, shows="voter")
        await self.run("member demote 3", *self.data, shows="learner")
        await self.run("member promote 3", *self.data, shows="voter")
        await self.run("drain 3", *self.data, shows="drained")
        await self.run("transfer 0 2", *self.data, shows='"is_to_lead":[0]', forms=[JSON])

    async def recover(self):
        """Node 3 is lost, and a new cluster is made of what its directory holds."""
        lost, salvaged, restored = self.cluster.node(3), self.path / "salvaged", self.path / "restored"
        await self.run("backup save", self.path / "backup", *self.admin, shows="shard")
        await self.run("backup run --to", self.path / "backups", *self.admin, shows=".backup.zst")
        await self.cluster.wait_converged()
        await lost.kill()
        await together(
            self.run("backup verify", self.path / "backup", shows="a whole backup"),
            self.run("backup list", self.path / "backups", shows=".backup.zst"),
            self.run("salvage --yes 2", salvaged, lost.data, shows="done"),
            self.run("promote --data", lost.data, codes=(1,)),  # it is a voter
        )
        await together(
            self.run("member replace 3 --wait 0s", *self.data, shows="3.1", codes=(3,)),
            self.run("restore", salvaged, "--data", restored, shows="riverbus serve"),
        )
        await asyncio.to_thread(self._bridge, restored)

    def _bridge(self, restored):
        self.lines.append("bridge")
        with processes.node(restored) as (url, _):
            assert processes.riverbus("log", "disk.jobs", "--url", url).stdout.count(b"job=") == 3
            alive_and_lost = ",".join(f"127.0.0.1:{self.cluster.node(each).resp_port}" for each in (1, 3))
            with started("bridge", url, f"redis://{alive_and_lost}", "--streams", "disk.*") as process:
                assert (said := read_line(process)).startswith(b"the bridge is open"), said
                assert stop(process, signal.SIGINT) == 0, process.stdout.read()
            self.lines.append("copy")
            copied = processes.riverbus("copy", f"redis://{alive_and_lost}", url, "--database", "3:9")
            assert b"The copied part (database 3) is equal" in copied.stdout


async def together(*steps):
    """All steps end before the first error is raised, so that no process outlives the cluster."""
    if errors := [each for each in await asyncio.gather(*steps, return_exceptions=True) if isinstance(each, Exception)]:
        raise ExceptionGroup("commands have failed", errors)


def _outcome(words, stdin, is_terminal, is_fresh):
    """The exit code, standard output and standard error."""
    command, variables = [*processes.PROGRAM, *words], processes.environment() | {"COLUMNS": "160", "TERM": "xterm"}
    if not is_terminal:
        done = launcher.run(
            command, is_fresh=is_fresh, input=stdin, capture_output=True, env=variables, timeout=deadline(DEADLINE_S)
        )
        return done.returncode, done.stdout, done.stderr
    ours, theirs = pty.openpty()
    with (
        open(ours, "rb", buffering=0) as screen,
        launcher.Popen(
            command, is_fresh=is_fresh, stdin=subprocess.DEVNULL, stdout=theirs, stderr=theirs, env=variables
        ) as process,
    ):
        os.close(theirs)
        said = b""
        try:
            with suppress(OSError):  # Linux reports the end of a terminal as EIO
                while wait_readable(screen, deadline(DEADLINE_S)) and (more := screen.read(65_536)):
                    said += more
            return process.wait(deadline(DEADLINE_S)), said, said
        finally:
            process.kill()
