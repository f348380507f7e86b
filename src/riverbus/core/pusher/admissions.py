"""Decides how much of a private channel's history a subscriber may read.

On Pusher, a signature admits a client only to later events. A client that resumes also needs the events that it has
missed, so it must prove that it was admitted before them. The server therefore signs every ID that it gives a
subscriber of a protected channel, and honors `since` only with such a signature. A *floor* is the ID after which a
client may read.

A signed ID is `ID.SIGNATURE`. It is the same for all subscribers, so they still share the encoded events, and any
client that repeats its last ID resumes without knowing about signatures. An event stream of several channels has one
signed list of admissions in its IDs instead, and the admissions of a client that resumes by name are in the log.

An admission is void if the channel was withdrawn from the client's user afterward. Otherwise, a user who regains access
could read what was published in between. A client that identifies no user could be anybody, so any removal from the
channel voids its admission, but only after REAUTHORIZE_S. Until then, the bystanders of the removal resume.

Revocation numbers (`stamp`) are log times in microseconds, so a floor usually shows that it is newer than a withdrawal.
That fails in a quiet channel, and shortly after a withdrawal, because a process may deliver the events of another shard
before it learns of the withdrawal. The admission then includes the revocation number: `ID.STAMP.SIGNATURE`.
"""

from __future__ import annotations

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from msgspec import msgpack

from riverbus import limits
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.pusher.ports import WebSessions
from riverbus.core.pusher.session import PRIVATE, WebSession
from riverbus.core.pusher.signatures import sign
from riverbus.core.sessions.access_lease import EXPIRED_AFTER_S
from riverbus.messages import ID_MIN, MessageId
from riverbus.messages.pusher import USER_CHANNEL, App
from riverbus.messages.revocations import EVERYTHING

if TYPE_CHECKING:
    from riverbus.core.access.tokens import Grant

_PROTECTED = (*PRIVATE, USER_CHANNEL)
_SIGNATURE_LENGTH = 16  # hex digits
_DIGEST_BYTES = 8
_LIST = ""  # stands for the channel in the signature of a list. No channel has this name


class Admission(NamedTuple):
    floor: MessageId
    stamp: int = 0  # it is newer than the withdrawals up to this revocation number
    follows_gap: bool = False  # a client that resumes by name may have been subscribed before, without an admission


class _AdmissionRow(NamedTuple):
    """Equal admissions, as a list stores them."""

    ms: int
    seq: int
    stamp: int
    digests: bytes
    follows_gap: bool = False  # omitted if false


_packed = msgpack.Decoder(list[_AdmissionRow])

Admissions: TypeAlias = dict[bytes, Admission]  # by `digest_of` a channel's name


def is_protected(app: App, name: str) -> bool:
    """True if subscribing to the channel does not include its earlier events."""
    return name.startswith(_PROTECTED) and not app.has_open_history(name)


def is_restricted(session: WebSession, name: str, grant: Grant | None) -> bool:
    """True if a client with this token, or with a Pusher signature, needs an admission to read past events."""
    has_permission = grant is not None and grant.may_read_history(name)
    return not has_permission and is_protected(session.app, name)


def admit(session: WebSession, name: str, floor: MessageId) -> Admission:
    """Returns the admission of a client that is authorized now."""
    stamp = _last_withdrawal(session.pusher, session.app.id, name)
    return Admission(floor, 0 if _is_after(floor, stamp) else stamp)


def floor_of(session: WebSession, name: str, admission: Admission | None) -> MessageId | None:
    """Returns the floor of an earlier admission, or None if there is none or it is void."""
    if admission is None:
        return None
    backend, app_id = session.backend, session.app.id
    table = backend.view.revocations
    if not table.stamp:
        return admission.floor
    if session.users:
        stamp = max([table.stamp_of(app_id, user, scope) for user in session.users for scope in (name, EVERYTHING)])
    else:
        stamp = table.settled_removal(app_id, name, backend.time_ms(USERS_SHARD))
    return admission.floor if _is_newer(admission, stamp) else None


def renewed(session: WebSession, name: str, known: Admissions) -> Admission | None:
    """Returns a replacement for a valid admission that a removal from the channel could void later, or None."""
    table = session.backend.view.revocations
    if not table.stamp or (admission := known.get(digest_of(name))) is None:
        return None
    stamp, _ = table.last_withdrawal(session.app.id, name)
    if _is_newer(admission, stamp) or floor_of(session, name, admission) is None:
        return None
    return admission._replace(stamp=stamp)


def _last_withdrawal(pusher: WebSessions, app_id: str, name: str) -> int:
    """Returns the last withdrawal that could concern a subscriber of the channel, and that has taken effect here."""
    if not (followed := pusher.holders.followed_stamp):
        return 0
    table = pusher.registry.backend.view.revocations
    return min(followed, max(table.last_withdrawal(app_id, name)[0], table.last_withdrawal(app_id, EVERYTHING)[0]))


def _is_newer(admission: Admission, stamp: int) -> bool:
    return stamp <= admission.stamp or _is_after(admission.floor, stamp)


def _is_after(id_: MessageId, stamp: int) -> bool:
    """True if every process knew of the withdrawal when it delivered the event, or else had lost its access lease."""
    return 1000 * id_.ms > stamp + 1e6 * EXPIRED_AFTER_S


# --- signed IDs -------------------------------------------------------------------------------------------------------


def id_writer(pusher: WebSessions, app_id: str, name: str) -> Callable[[MessageId], str]:
    """Returns the function that writes a channel's IDs for its subscribers, with the app's current secret."""
    app = pusher.by_id.get(app_id)
    if app is None or not is_protected(app, name):
        return str
    if pusher.holders.followed_stamp:
        return partial(_signed_id, app.secret, name, _last_withdrawal(pusher, app_id, name))
    return partial(_signed, app.secret, name)


def starting_id(session: WebSession, name: str, start: MessageId) -> str:
    """Returns the ID with which a client's subscription is confirmed."""
    if not is_protected(session.app, name):
        return str(start)
    return _signed_id(session.app.secret, name, _last_withdrawal(session.pusher, session.app.id, name), start)


def _signed_id(secret: str, name: str, stamp: int, id_: MessageId) -> str:
    return _signed(secret, name, f"{id_}.{stamp}" if stamp and not _is_after(id_, stamp) else id_)


def read_signed_id(app: App, name: str, text: str) -> Admission | None:
    """Returns the admission that an ID proves, or None if the app's secret has not signed the ID for this channel."""
    if (body := _verified(app, name, text)) is None:
        return None
    id_, _, stamp = body.partition(".")
    return Admission(MessageId(*map(int, id_.split("-"))), int(stamp or 0))


def _signed(secret: str, name: str, body: object) -> str:
    # The secret also signs texts of which clients choose a part. None of those begins with this word.
    signature = sign(secret, f"position\n{name}\n{body}")
    return f"{body}.{signature[:_SIGNATURE_LENGTH]}"


def _verified(app: App, name: str, text: str) -> str | None:
    body = text.rpartition(".")[0]
    if not body or not text.isascii():
        return None
    return body if any(hmac.compare_digest(_signed(secret, name, body), text) for secret in app.secrets) else None


# --- lists of admissions ----------------------------------------------------------------------------------------------


def digest_of(name: str) -> bytes:
    return blake2b(name.encode(), digest_size=_DIGEST_BYTES).digest()


def pack(admissions: Mapping[bytes, Admission]) -> bytes:
    """Encodes a list. The log stores these bytes, so their format is fixed. Equal admissions are written once."""
    groups = defaultdict[Admission, bytes](bytes)
    for digest, admission in admissions.items():
        groups[admission] += digest
    rows = [_AdmissionRow(*each.floor, each.stamp, digests, each.follows_gap) for each, digests in groups.items()]
    return msgpack.encode([row if row.follows_gap else row[:-1] for row in rows])


def unpack(data: bytes) -> Admissions:
    return {
        digests[at : at + _DIGEST_BYTES]: Admission(MessageId(ms, seq), stamp, follows_gap)
        for ms, seq, stamp, digests, follows_gap in (_packed.decode(data) if data else ())
        for at in range(0, len(digests), _DIGEST_BYTES)
    }


def sign_list(app: App, admissions: Admissions) -> str:
    """Encodes and signs a list for the IDs of an event stream.

    To bound the size, the oldest admissions are merged. That raises their floors, which the reader has long passed.
    """
    merged = sorted(set(admissions.values()))[: 1 - limits.SSE_FLOORS_MAX]
    highest = Admission(merged[-1].floor, min(each.stamp for each in merged)) if merged else Admission(ID_MIN)
    bounded = {digest: highest if each in merged else each for digest, each in admissions.items()}
    return _signed(app.secret, _LIST, urlsafe_b64encode(pack(bounded)).decode().rstrip("="))


def read_signed_list(app: App, text: str) -> Admissions:
    """Returns the admissions of a list, or none if the app's secret has not signed the list."""
    body = _verified(app, _LIST, text)
    return {} if body is None else unpack(urlsafe_b64decode(body + "=="))
