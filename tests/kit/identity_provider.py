"""A real OpenID provider on loopback: npm's oauth2-mock-server, which signs with jose."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.kit.deadlines import deadline
from tests.kit.js import install_scripts
from tests.kit.polling import wait_readable
from tests.kit.ports import free_ports

_TESTS = Path(__file__).parents[1]
_INSTALLED = _TESTS.parent / ".venv-clients" / "node"
AUDIENCE = "bus"
needs_provider = pytest.mark.needs("node", _INSTALLED / "node_modules" / "oauth2-mock-server")


class IdentityProvider:
    def __init__(self, process: subprocess.Popen[str], port: int) -> None:
        self._process = process
        self.issuer = f"http://127.0.0.1:{port}"

    def config(self, **rights: Sequence[str]) -> str:
        """Returns the TOML that goes below an [[app]]."""
        lines = ["[app.tokens]", f'jwks = "{self.issuer}/jwks"', f'issuer = "{self.issuer}"']
        lines += [f'audience = "{AUDIENCE}"', 'info.name = "name"']
        lines += [f"rights.{kind} = {json.dumps(names)}" for kind, names in rights.items()]
        return "\n".join([*lines, ""])

    def token(self, sub: str, ttl_s: int = 3600, **claims: object) -> str:
        return self._call("token", ttl_s, {"sub": sub, "aud": AUDIENCE, **claims})

    def add_key(self, algorithm: str) -> None:
        """Publishes a new key, which signs from now on."""
        self._call("addKey", algorithm)

    def remove_old_keys(self) -> None:
        self._call("removeOldKeys")

    def set_down(self, is_down: bool) -> None:
        """Begins or ends an outage, in which all its routes answer 503."""
        self._call("setDown", is_down)

    def _call(self, *call: object):
        print(json.dumps(call), file=self._process.stdin, flush=True)
        assert wait_readable(self._process.stdout, deadline(30)), "the provider does not answer"
        return json.loads(self._process.stdout.readline())


@contextmanager
def identity_provider() -> Iterator[IdentityProvider]:
    """Runs a provider that has one key, for RS256."""
    install_scripts()
    [port] = free_ports(1)
    command = ["node", _INSTALLED / "identity_provider.mjs", str(port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            provider = IdentityProvider(process, port)
            provider.add_key("RS256")
            yield provider
        finally:
            process.kill()
