"""The requests of one attempt to write a stream: from BUS.TAKE to BUS.END (docs/reference/stream-writers.md).

An attempt that has lost its stream raises one of `LOSSES`.
"""

from __future__ import annotations

import re
import secrets
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias, cast

from riverbus.client.commander import Retry
from riverbus.client.connection import encode_command
from riverbus.client.dialer import program_name
from riverbus.client.stream_json import payload_of
from riverbus.client.stream_link import TTL_S, StreamEnd, StreamLink, milliseconds
from riverbus.client.values import Refused, StreamFailed, StreamGone, StreamStopped, StreamTaken, id_from_bytes
from riverbus.client.writing.leases import LeaseKeeper, Tenant
from riverbus.limits import LEASE_MS_DEFAULT, LEASE_MS_MAX, LEASE_MS_MIN, STREAM_HEADER_BYTES_MAX
from riverbus.messages import ID_MIN, MessageId, OutcomeUnknown
from riverbus.messages.http_streams import FAILURES
from riverbus.quoting import echoed

Again: TypeAlias = Literal["restart", "continue"] | None
LEASE_S = LEASE_MS_DEFAULT / 1000
LOSSES = (StreamStopped, StreamTaken, StreamFailed, StreamGone)
_OPTIONS = 'again="restart" replaces an earlier attempt, and again="continue" goes on after its messages'
_PERMISSIONS = (
    "A stream writer needs access to the key, and +bus.take +bus.append +bus.step +bus.end +bus.lease +xadd +pexpire "
    "(to repeat an answer or a step, also +xtrim +xdel +xgroup|destroy for its consumer groups)"
)
_UNPRINTABLE = re.compile("[^ -~]")
_PROBES_PER_TTL = 4


@dataclass(frozen=True, slots=True)
class WriterOptions:
    """The arguments of `Stream.writer`."""

    again: Again = None
    lease: float = LEASE_S
    retry_within: float = 0.0
    name: str | None = None
    create: bool = True
    from_step: str | None = None

    def __post_init__(self) -> None:
        least_s, most_s = LEASE_MS_MIN // 1000, LEASE_MS_MAX // 1000
        if self.again not in (None, "restart", "continue"):
            raise ValueError(f'again must be None, "restart" or "continue", got {self.again!r}')
        if not least_s <= self.lease <= most_s:
            raise ValueError(f"lease must be {least_s} to {most_s} seconds, got {self.lease!r}")
        if not 0 <= self.retry_within <= most_s:
            raise ValueError(f"retry_within must be 0 to {most_s} seconds, got {self.retry_within!r}")
        if self.name is not None and self.name != _printable(self.name):
            raise ValueError(
                f"name must have at most {STREAM_HEADER_BYTES_MAX} printable ASCII characters, got {echoed(self.name)}"
            )
        if self.from_step is not None:
            step_name(self.from_step)
            if self.again != "continue":
                raise ValueError(f'with from_step, again must be "continue", got {self.again!r}')

    def words(self) -> list[bytes]:
        """Returns the options for BUS.TAKE."""
        name = self.name or _printable(f"{socket.gethostname()} {program_name()}")
        words = [b"LEASE", milliseconds(self.lease), b"RETRY", milliseconds(self.retry_within), b"NAME", name.encode()]
        if not self.create:
            words.append(b"NOMKSTREAM")
        if self.from_step is not None:
            return [*words, b"AGAIN", b"step", b"STEP", step_name(self.from_step)]
        return words if self.again is None else [*words, b"AGAIN", self.again.encode()]


def step_name(name: object) -> bytes:
    """Returns the name of a step as it is sent. Raises ValueError."""
    if isinstance(name, str) and name and name == _printable(name).strip():
        return name.encode()
    raise ValueError(
        f"a step's name must be a string of 1 to {STREAM_HEADER_BYTES_MAX} printable ASCII characters, "
        f"with no space at its ends, got {echoed(name)}"
    )


def _printable(name: str) -> str:
    return _UNPRINTABLE.sub("?", name)[:STREAM_HEADER_BYTES_MAX]


class WritingAttempt:
    """Its caller makes one request at a time, and repeats one whose outcome is unknown before any other."""

    def __init__(self, link: StreamLink, options: WriterOptions, keeper: LeaseKeeper) -> None:
        self.link = link
        self.options = options
        self.commander = link.commander()
        self.number = 0
        self.end: StreamEnd | None = None
        self.idle_s = (link.ttl or TTL_S) / _PROBES_PER_TTL  # it needs a request so often
        self._keeper = keeper
        self._id = secrets.token_urlsafe(12).encode()
        self._tenant: Tenant | None = None
        self._next_request = 1
        self._earlier_count = 0

    async def take(self, probe: Callable[[], None]) -> None:
        """Begins the attempt. `probe` is called whenever the attempt may have lost the stream."""
        link = self.link
        tenant = self._tenant = Tenant(self._id, link.key, self.options.lease, probe)
        lease = self._keeper.enter(tenant)
        try:
            reply = await self._ask_to_take(lease)
        except Refused as refusal:
            if refusal.code == "NOPERM":
                raise Refused(refusal.code, f"{refusal.reason}. {_PERMISSIONS}") from None
            raise
        self.number = reply[b"attempt"]
        outcome = reply[b"outcome"].decode()
        if outcome == "taken" or outcome in FAILURES:
            state = "is still open" if outcome == "taken" else f"has ended as {outcome}"
            raise StreamTaken(f"attempt {self.number} of {link.name} {state}: {_OPTIONS}")
        if outcome != "ok":
            raise self._loss(outcome)
        if b"ttl" in reply:  # the stream's own, which may be shorter. Nodes of 0.9 don't report it
            self.idle_s = reply[b"ttl"] / 1000 / _PROBES_PER_TTL
        self._keeper.assign_shard(tenant, reply[b"shard"])
        if self.options.again == "continue":
            self._earlier_count = reply[b"messages"]

    async def _ask_to_take(self, lease: bytes) -> Any:
        link = self.link
        words = b"BUS.TAKE", link.key, self._id, lease, *self.options.words()
        if link.ttl is not None:
            words += b"TTL", milliseconds(link.ttl)
        if link.is_minimum_ttl:
            await link.renew()
            try:
                return await link.run(Retry.ONCE, *words, b"KEEPTTL")
            except Refused as refusal:
                if "syntax error" not in refusal.reason:  # the reply of a node of 0.9 to KEEPTTL
                    raise
        return await link.run(Retry.ONCE, *words)

    async def read_earlier(self) -> list[Any]:
        """Returns the payloads that the attempt continues."""
        payloads: list[Any] = []
        after = ID_MIN.to_bytes()
        while len(payloads) < self._earlier_count:
            page = await self.link.read(b"AFTER", after)
            if page[b"attempt"] != self.number:
                raise self._loss("superseded")
            if not page[b"entries"]:
                raise StreamGone(
                    f'{self.link.name} has lost messages that this attempt would continue: use again="restart"'
                )
            payloads += [payload_of(fields) for _, fields in page[b"entries"]]
            after = page[b"next"]
        return payloads

    async def send(self, messages: Sequence[bytes], is_last: bool) -> MessageId:
        """Stores messages, and returns the last id. Without any, it checks the stream and postpones its expiry."""
        if is_last:
            last_id = await self._request(b"BUS.END", b"complete", *messages)
            self.end = "complete"
        else:
            last_id = await self._request(b"BUS.APPEND", *messages)
        if messages:
            self._next_request += 1
        return last_id

    async def mark_step(self, name: bytes) -> None:
        """Marks that a step begins after the messages sent so far."""
        await self._request(b"BUS.STEP", name)
        self._next_request += 1

    async def give_up(self, failure: StreamEnd) -> None:
        """Ends the attempt with a failure, whatever the outcome of the previous request."""
        await self._request(b"BUS.END", failure.encode())
        self.end = failure

    def release(self) -> None:
        """Stops renewing the lease for this writer. Idempotent."""
        if self._tenant is not None:
            self._keeper.leave(self._tenant)
            self._tenant = None

    async def _request(self, name: bytes, *words: bytes) -> MessageId:
        command = encode_command(name, self.link.key, self._id, b"%d" % self.number, b"%d" % self._next_request, *words)
        connection = self.commander.usable
        try:
            reply = await self.commander.run(command, Retry.ONCE)
        except Refused as error:
            if self.commander.usable is connection:
                raise
            # Other messages under this number could pass for a repetition, and be dropped.
            raise OutcomeUnknown(f"an earlier try may have been carried out, and the last one got {error}") from None
        if reply[b"outcome"] != b"ok":
            raise self._loss(reply[b"outcome"].decode())
        return id_from_bytes(reply[b"id"])

    def _loss(self, outcome: str) -> Exception:
        if outcome == "absent":
            return self.link.absent()
        if outcome == "superseded":
            return StreamTaken(f"another attempt has taken {self.link.name} from this one: {_OPTIONS}")
        if outcome == "lost":
            self.end = "failed"
            return StreamFailed(f"{self.link.name} is incomplete: the bus has lost messages, as after a restore")
        self.end = cast(StreamEnd, outcome)
        if outcome in FAILURES:
            return StreamFailed(f"{self.link.name} is incomplete: the bus has ended this attempt as {outcome}")
        return StreamStopped(f"{self.link.name} was closed")
