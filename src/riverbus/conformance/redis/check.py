"""A check is a function. Its name and its docstring are what people read. A family of checks is a `Group`.

pubsub = Group("pub/sub")

@pubsub.check
def a_subscription_is_confirmed(server: Server) -> None:
    \"\"\"SUBSCRIBE answers with the channel, and with how many subscriptions there are.\"\"\"
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from riverbus.conformance.redis.server import Kind, Refused, Server
from riverbus.conformance.verdicts import Differs, Result, Unchecked, Unsupported, Verdict, settled

_MISSING = ("ERR unknown command", "ERR unknown subcommand", "ERR Unknown subcommand")
_FORBIDDEN = ("NOPERM", "NOAUTH")

Ask = Callable[[Server], None]


class Check(NamedTuple):
    group: str
    name: str
    asks: str
    ask: Ask
    since: str  # the version of Redis that brought it, if many servers are older
    promised_by: frozenset[Kind]

    def run(self, server: Server) -> Result:
        """Raises Unreachable if the server is gone."""
        verdict, seen = self._verdict(server)
        return Result(self.group, self.name, self.asks, verdict, settled(server.short(seen)))

    def _verdict(self, server: Server) -> tuple[Verdict, str]:
        otherwise = Verdict.DIFFERS if server.facts.kind in self.promised_by else Verdict.NOT_SUPPORTED
        try:
            with server:
                self.ask(server)
                return Verdict.HOLDS, server.heard
        except Refused as refused:
            text = str(refused)
            if text.startswith(_FORBIDDEN):
                return Verdict.NOT_CHECKED, text
            if self.since or text.startswith(_MISSING):
                return Verdict.NOT_SUPPORTED, text + (f" (Redis {self.since} has it)" if self.since else "")
            return otherwise, text
        except Differs as differs:
            return otherwise, str(differs)
        except Unsupported as unsupported:
            return Verdict.NOT_SUPPORTED, str(unsupported)
        except Unchecked as unchecked:
            return Verdict.NOT_CHECKED, str(unchecked)
        except (ValueError, TypeError, LookupError, AttributeError):  # it was taken apart
            return otherwise, f"an answer of another form: {server.heard}"
        except OSError as error:
            return otherwise, "no answer in time" if isinstance(error, TimeoutError) else str(error)


class Group:
    def __init__(self, name: str, promised_by: Iterable[Kind] = Kind) -> None:
        """Servers of another kind are not wrong without it."""
        self.name = name
        self.checks: list[Check] = []
        self._promised_by = frozenset(promised_by)

    def newer(self, since: str) -> Callable[[Ask], Ask]:
        """Adds a check that many servers are too old for. An error then means that they don't have the feature."""
        return lambda ask: self.check(ask, since)

    def check(self, ask: Ask, since: str = "") -> Ask:
        assert ask.__doc__ is not None
        self.add(ask.__name__.replace("_", " "), " ".join(ask.__doc__.split()), ask, since)
        return ask

    def add(self, name: str, asks: str, ask: Ask, since: str = "") -> None:
        self.checks.append(Check(self.name, name, asks, ask, since, self._promised_by))
