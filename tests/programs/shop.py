"""Runs the site of ruby/shop.rb with its Sidekiq, and keeps the record of its orders across restarts."""

from contextlib import asynccontextmanager

import httpx2
import pytest

from tests.kit.cluster import READY_S
from tests.kit.deadlines import deadline, within
from tests.kit.waiting import until
from tests.programs.scenario import HERE, started

SITE = "ruby", HERE / "ruby/shop.rb"
SIDEKIQ = "sidekiq", "--concurrency", "3", "--require", HERE / "ruby/jobs.rb"

needs_shop = pytest.mark.needs("ruby", "sidekiq")


class Shop:
    def __init__(self, path):
        self.path = path
        self.orders = []
        self.sites = []
        self.workers = []
        self.http = None

    @asynccontextmanager
    async def serving(self, port):
        """Runs the site with the server at this port. It must see no error."""
        async with started(SITE, f"site{len(self.sites)}", {"port": port}, self.path) as site:
            self.sites.append(site)
            await until(lambda: site.printed("listening"), "the site listens")
            [http_port] = site.printed("listening")
            url = f"http://127.0.0.1:{http_port}"
            async with httpx2.AsyncClient(base_url=url, timeout=deadline(READY_S), trust_env=False) as self.http:
                yield
            await stop(site)

    @asynccontextmanager
    async def working(self, port):
        """Runs Sidekiq with the server at this port. It must see no error."""
        async with started(SIDEKIQ, f"sidekiq{len(self.workers)}", {"port": port}, self.path) as worker:
            self.workers.append(worker)
            yield
            await stop(worker)
        assert worker.process.returncode == 0

    async def request(self, path, cookie="", **given):
        response = await self.http.get(path, params=given, headers={"Cookie": cookie})
        assert response.status_code == 200, response.text
        return response

    async def ask(self, path, **given):
        return (await self.request(path, **given)).json()

    async def log_in(self, user):
        """Returns the cookie of a new session."""
        response = await self.request("/login", user=user)
        return response.headers["Set-Cookie"].partition(";")[0]

    async def order(self, *kinds):
        """Adds a job of each kind, and returns their names. Those `scheduled` and `retried` wait for `make_due`."""
        names = []
        for kind in kinds:
            names.append(f"{kind}-{len(self.orders)}")
            self.orders.append(names[-1])
            await self.ask("/order", name=names[-1], kind=kind)
        return names

    async def wait_idle(self, waiting):
        """Waits until just these jobs wait for their time, and checks that each other one has run once."""
        others = set(self.orders) - set(waiting)

        async def is_idle():
            return others <= set(self.done()) and set(await self.ask("/waiting")) == set(waiting)

        await until(is_idle, "all jobs have run that are due")
        assert self.done() == sorted(others)

    async def make_due(self, names):
        await self.ask("/due", names=",".join(names))

    def done(self):
        return sorted(name for worker in self.workers for name in worker.printed("done"))


async def stop(program):
    program.process.terminate()
    async with within(READY_S):
        await program.process.wait()
    assert program.printed("error") == []
    assert "ERROR" not in program.output.read_text()
