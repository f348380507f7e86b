"""Checks passwords, by their SHA-256 digest or by scrypt, and normalizes a cluster's secret.

A long random password is safe as a SHA-256 digest. A password that a person made up needs scrypt, which is slow on
purpose: a check takes about 50 ms and 16 MiB. It runs in a thread, and at most PASSWORD_CHECKS_MAX checks may wait.
Logins with the same user and password share one check, as the connections of a pool all come at once.
A password that was right once is remembered as a keyed digest, so that the next login is quick.

A wrong password costs the same work for every user name, so nobody can find out which names exist.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import re
import secrets
from base64 import b64decode, b64encode
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from typing import NamedTuple

from riverbus.limits import MIB, PASSWORD_CHECKS_MAX

COST, BLOCK, PARALLEL = 2**14, 8, 1  # the least that OWASP recommends for 16 MiB
_SALT_BYTES, _DIGEST_BYTES = 16, 32
_COST_MAX = 2**17
_WRONG_MAX = 1024  # remembered wrong passwords, because programs try an old one again and again
_NO_DIGEST = "0" * 64
_SHA256 = re.compile(r"(?:[{$]?sha2?[-_ ]?256\s*[}$:=\s-]|#)\s*(?:0x)?([0-9a-f]{64})(?:\s+-)?", re.IGNORECASE)
_SCHEME = re.compile(r"(sha256|scrypt)\s*:\s*(.*)", re.IGNORECASE | re.DOTALL)
_OTHER_HASH = re.compile(
    r"(?:[{$]?(?:s?sha[\d_-]*|md5|[bs]?crypt|(?:argon2|blake|pbkdf2)[\w-]*)\s*[}$:=]|\$(?:2[abxy]|[156y]|apr1)\$)"
    r"\s*[\w+/=$.,:-]{22,}",
    re.IGNORECASE,
)


class Slow(NamedTuple):
    """A password's scrypt hash, written as `scrypt:COST:SALT:DIGEST`. Salt and digest are in base 64."""

    cost: int
    salt: bytes
    digest: bytes

    def matches(self, password: bytes) -> bool:
        return hmac.compare_digest(_scrypt(password, self.salt, self.cost), self.digest)


_NOBODY = Slow(COST, bytes(_SALT_BYTES), bytes(_DIGEST_BYTES))


def _scrypt(password: bytes, salt: bytes, cost: int) -> bytes:
    return hashlib.scrypt(password, salt=salt, n=cost, r=BLOCK, p=PARALLEL, maxmem=256 * MIB, dklen=_DIGEST_BYTES)


def hash_slowly(password: bytes) -> str:
    """The password's hash, as a text for the configuration."""
    salt = secrets.token_bytes(_SALT_BYTES)
    digest = _scrypt(password, salt, COST)
    return f"scrypt:{COST}:{b64encode(salt).decode()}:{b64encode(digest).decode()}"


def canonical(password: str) -> str:
    """A configured hash as `sha256:...` or `scrypt:...`, however it was spelled. Plain text stays as it is.

    Raises ValueError for a hash that can't be checked: as plain text, the hash itself would log in.
    """
    text = password.strip()
    if digest := _SHA256.fullmatch(text):
        return f"sha256:{digest[1].lower()}"
    if scheme := _SCHEME.fullmatch(text):
        if scheme[1].lower() == "sha256":
            raise ValueError(f"sha256: must be followed by 64 hex digits, got {len(scheme[2])} characters")
        return f"scrypt:{scheme[2]}"
    if _OTHER_HASH.fullmatch(text):
        raise ValueError("this hash is not supported: use sha256: with 64 hex digits, or `riverbus config password`")
    return password


def read_slow(text: str) -> Slow:
    """Parses a password hash of the form `scrypt:COST:SALT:DIGEST`. Raises ValueError."""
    try:
        name, cost, salt, digest = text.split(":")
        slow = Slow(int(cost), b64decode(salt, validate=True), b64decode(digest, validate=True))
    except ValueError:
        raise ValueError(
            "scrypt: must be followed by COST:SALT:DIGEST, as `riverbus config password` prints them"
        ) from None
    if name != "scrypt" or not 2 <= slow.cost <= _COST_MAX or slow.cost & (slow.cost - 1):
        raise ValueError(f"scrypt's cost must be a power of two from 2 to {_COST_MAX}, got {slow.cost}")
    if len(slow.salt) < _SALT_BYTES or len(slow.digest) != _DIGEST_BYTES:
        raise ValueError(
            f"scrypt's salt must have at least {_SALT_BYTES} bytes and its digest {_DIGEST_BYTES}, "
            f"got {len(slow.salt)} and {len(slow.digest)}"
        )
    return slow


class Passwords:
    """Checks users' passwords against SHA-256 digests, or on a thread against scrypt hashes.

    `slow` has the scrypt hashes by user.

    `enter` begins a turn of the loop, before a thread's result is delivered.
    """

    def __init__(self, slow: Mapping[str, Slow], enter: Callable[[], None]) -> None:
        self.slow = slow
        self._enter = enter
        self._key = secrets.token_bytes(32)
        self._known: dict[str, bytes] = {}  # keyed digests of right passwords, by user
        self._wrong: OrderedDict[bytes, None] = OrderedDict()  # keyed digests of wrong passwords
        self._thread: ThreadPoolExecutor | None = None
        self._waiting: dict[bytes, list[Callable[[bool | None], None]]] = {}  # the logins, by keyed digest

    def check(self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]) -> None:
        digest = hashlib.sha256(password).hexdigest()
        is_right = False
        for each in hashes or (_NO_DIGEST,):
            is_right |= hmac.compare_digest(digest, each)
        if is_right or not self.slow:
            done(is_right)
            return
        slow = self.slow.get(user, _NOBODY)  # it is part of the keyed digest, so a new password makes that useless
        keyed = hmac.digest(
            self._key, slow.digest + user.encode("utf-8", "surrogateescape") + b"\0" + password, "sha256"
        )
        if hmac.compare_digest(keyed, self._known.get(user, bytes(32))):
            done(True)
        elif keyed in self._wrong:
            done(False)
        elif keyed in self._waiting:
            self._waiting[keyed].append(done)
        elif len(self._waiting) >= PASSWORD_CHECKS_MAX:
            done(None)
        else:
            self._check_slowly(user, password, keyed, done)

    def _check_slowly(self, user: str, password: bytes, keyed: bytes, done: Callable[[bool | None], None]) -> None:
        loop = asyncio.get_running_loop()
        if self._thread is None:
            self._thread = ThreadPoolExecutor(1, "passwords")
        self._waiting[keyed] = [done]
        known = self.slow.get(user)
        future = loop.run_in_executor(self._thread, (known or _NOBODY).matches, password)

        def checked(ended: asyncio.Future[bool]) -> None:
            logins = self._waiting.pop(keyed)
            if ended.cancelled():
                return
            is_right = ended.result() and known is not None and known == self.slow.get(user)  # it may have changed
            if is_right:
                self._known[user] = keyed
            else:
                self._wrong[keyed] = None
                if len(self._wrong) > _WRONG_MAX:
                    self._wrong.popitem(last=False)
            self._enter()
            for answer in logins:
                answer(is_right)

        future.add_done_callback(checked)

    def close(self) -> None:
        if self._thread is not None:
            self._thread.shutdown(wait=False, cancel_futures=True)


def normalized(secret: bytes) -> bytes:
    """Returns a text secret with LF and without a byte order mark, so that editors cannot change it.

    Every byte of a binary secret counts.
    """
    text = secret.decode("utf-8-sig", "ignore").replace("\r\n", "\n")
    saved = [(mark + text).replace("\n", end).encode().strip() for mark, end in product(("", "\ufeff"), ("\n", "\r\n"))]
    return saved[0] if text.strip() and secret in saved else secret
