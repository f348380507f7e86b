"""The endpoints by which an operator changes a node or its cluster. guards.py says who may use them.

`OPERATIONS` has a row for each. Its function gets the node and what was asked: the fields of the request's JSON object,
and the parts of the path that are named in braces. What it returns is answered as JSON. To refuse, it raises `Refusal`
with the reason. Each request that needs an operator is a line in the log, whether it was refused or not; but those that
only read (GET under /api/) are not, since the console sends them every second.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
import structlog
from starlette.requests import Request
from starlette.responses import Response

from riverbus.console.channels import joined_channels
from riverbus.console.doctor import examined, gauges_of
from riverbus.core.cluster.changes import Edit
from riverbus.core.delivery.reports import name_of_text
from riverbus.core.model.membership import Refusal as Refused
from riverbus.core.model.status import BackupInventory
from riverbus.core.observe.explain.joining import Answers, counts_of, timeline_of
from riverbus.core.pusher.publishing import BadRequest
from riverbus.messages import BusError, DiskFull, NotAccepted, OutcomeUnknown
from riverbus.quoting import echoed
from riverbus.runtime.admin import apps, debug
from riverbus.runtime.admin.answers import Reload
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.members import being_replaced, edit_of, is_number, no_majority, obstacle_of, with_seen
from riverbus.runtime.admin.refusal import Refusal, refusing
from riverbus.runtime.asgi import LongResponse
from riverbus.runtime.backups.record import BackupFailed
from riverbus.runtime.config.config import ConfigError
from riverbus.text_files import decode_text
from riverbus.wire.content import unread_encoding
from riverbus.wire.redis.parsing import CommandError, checked_channel, writable_key

if TYPE_CHECKING:
    from riverbus.runtime.admin_node import AdminNode

log = structlog.get_logger("riverbus.admin")

BODY_BYTES_MAX = 65_536
_HEADERS = {"cache-control": "no-store", "x-content-type-options": "nosniff"}  # answers may have messages in them
_decode = msgspec.json.Decoder(dict[str, Any]).decode
_encode = msgspec.json.Encoder().encode

Given = Mapping[str, Any]


class Operation(NamedTuple):
    method: str
    path: str
    carry_out: Callable[[AdminNode, Given], Awaitable[object]]  # a Response is answered as it is
    needs_operator: bool = True  # False: it only reads, so admin.token is enough
    logged: Sequence[str] = ()  # the fields of the request that its line in the log shows
    takes: Sequence[str] = ()  # the fields of a request that changes something. Any other is refused: a typing error
    nullable: Sequence[str] = ()  # the fields in which null is a value. In any other it means: not given
    is_local: bool = False  # the answer has secrets of the configuration, so only the node's own user may ask
    reads_data: bool = False  # it reads replicated data, so its answer gets the field `outdated` if the node is cut off


async def _reload(node: AdminNode, given: Given) -> object:
    try:
        reloaded = node.reload()
    except ConfigError as error:
        raise Refusal(*error.problems, status=400) from None
    await node.confirm_reloads()
    return Reload(taken=reloaded.taken, needs_restart=reloaded.needs_restart, warnings=list(node.warnings().values()))


async def _members(node: AdminNode, given: Given) -> object:
    return with_seen(node.members(), await node.about("members", {}))


async def _change_members(node: AdminNode, given: Given) -> object:
    with refusing():
        edit = edit_of({"change": "lead", **given})
        members = node.members()
        if given.get("change") == "replace":  # a command that is repeated goes on with what the first one began
            given = {**given, "nodes": [each for each in given["nodes"] if each not in being_replaced(members)]}
            if not given["nodes"]:
                return members
            edit = edit_of(given)
        if (obstacle := obstacle_of(members, given)) is not None:
            raise Refusal(obstacle)
        await _change(node, edit)
    return node.members()


async def _change(node: AdminNode, edit: Edit) -> None:
    try:
        await node.change_members(edit)
    except Refused as refused:
        raise Refusal(str(refused)) from None
    except DiskFull:
        reason = "nothing was changed: the disk of the node that leads shard 0 is full. Make room there"
        raise Refusal(reason, status=503) from None
    except NotAccepted as error:
        reason = no_majority(node.members()) or ""
        raise Refusal(f"{reason}. Nothing was changed" if reason else str(error), status=503) from None
    except OutcomeUnknown as error:
        reason = "the change may still happen: `riverbus member list` and `riverbus upgrade status` will show it"
        raise Refusal(no_majority(node.members()) or error.reason, reason, status=503) from None


async def _upgrade(node: AdminNode, given: Given) -> object:
    return node.upgrade()


async def _finalize(node: AdminNode, given: Given) -> object:
    without = given.get("without", [])
    if not isinstance(without, list) or not all(map(is_number, without)):
        raise Refusal(
            'without must list the numbers of the nodes that are down, as in {"without": [3]}, '
            f"got {echoed(without)}",
            status=400,
        )
    await _change(node, lambda membership: node.finalized(membership, without))
    return node.upgrade()


async def _backup(node: AdminNode, given: Given) -> object:
    """Streams a backup. It has every message, and the digests of all passwords."""
    try:
        return LongResponse(await node.backup(), media_type="application/octet-stream")
    except NotAccepted as error:
        raise Refusal(no_majority(node.members()) or str(error), status=503) from None


async def _backup_settings(node: AdminNode, given: Given) -> object:
    try:
        return node.config.backup.exported()
    except ValueError as error:
        raise Refusal(str(error), status=500) from None


async def _note_backup(node: AdminNode, given: Given) -> object:
    """Notes the result of `riverbus backup run`: when its good backup began, what it has found, or its failure."""
    record = node.backup_record
    match given:
        case {"failure": str(text)} if text:
            record.note_failure(BackupFailed("command", text))
        case {"inventory": inventory} if len(given) == 1:
            try:
                record.note_inventory(msgspec.convert(inventory, BackupInventory))
            except msgspec.ValidationError as error:
                raise Refusal(f"inventory must be as in /status: {error}", status=400) from None
        case {"begun_ms": int(begun_ms)} if record.is_plausible(begun_ms // 1000):
            if record.status.reason == "command":  # the schedule may have other settings, which still fail
                record.clear_failure()
            await record.note_good(begun_ms // 1000)
        case _:
            raise Refusal(
                f"the result must have a past time as begun_ms, or a text as failure, got {given}", status=400
            )
    return record.status


def query(
    method: str,
    path: str,
    report_name: str,
    needs_operator: bool = True,
    join: Callable[[list[Any], Mapping[str, str]], dict[str, object]] | None = None,
    is_alone: bool = False,
    logged: Sequence[str] = (),
    takes: Sequence[str] = (),
    reads_data: bool = False,
) -> Operation:
    """An operation that asks all nodes for a report. The query says more.

    Only an operator may see messages, or who reads them. `join` makes one answer of the nodes' answers. `is_alone`:
    only this node is asked, because the others know the same.
    """

    async def carry_out(node: AdminNode, given: Given) -> object:
        asked = {name: str(value) for name, value in given.items()}
        with refusing():
            found: Any = await node.about(report_name, asked, is_alone)
            if join is None:
                return found
            answer = join([msgspec.json.decode(each) for each in found["nodes"].values()], asked)
            return answer if is_alone else answer | {"silent": found["silent"]}

    return Operation(method, path, carry_out, needs_operator, logged, takes, reads_data=reads_data)


def _first(answers: list[dict[str, object]], _: Mapping[str, str]) -> dict[str, object]:
    return answers[0]


async def _publish(node: AdminNode, given: Given) -> object:
    texts: list[Any] = [given.get("channel"), given.get("text"), given.get("key", "")]
    if not all(isinstance(text, str) for text in texts) or not texts[0]:
        raise Refusal(
            "channel, text and the optional key must be strings, and channel not empty, as in "
            f'{{"channel": "news", "text": "hello"}}, got {", ".join(type(text).__name__ for text in texts)}',
            status=400,
        )
    name, text, key = texts
    try:
        channel = writable_key(name_of_text(name))
        id_ = await node.publish(channel, text.encode(errors="replace"), key.encode(errors="replace"))
    except CommandError as error:
        raise Refusal(str(error).removeprefix("ERR "), status=400) from None
    except BadRequest as error:
        raise Refusal(str(error), status=error.status) from None
    return {"id": str(id_)}


async def _claim(node: AdminNode, given: Given) -> object:
    asked = {name: str(value) for name, value in given.items()}
    try:
        for name in asked.values():
            checked_channel(name_of_text(name))
        is_claimed = await node.claim(asked)
    except CommandError as error:
        raise Refusal(str(error).removeprefix("ERR "), status=400) from None
    except ValueError as error:
        raise Refusal(str(error), status=400) from None
    if not is_claimed:
        raise Refusal("this entry is not pending: perhaps its consumer has acknowledged it meanwhile")
    return {"id": given["id"]}


async def _explain(node: AdminNode, given: Given) -> object:
    """What became of a message (`channel`, `id`: a Timeline), or of all for one client (`subscriber`: a Following).

    With a `channel` alone: each node's Newest messages. See core/observe/explain/.
    """
    asked = {name: str(value) for name, value in given.items()}
    with refusing():
        found = await node.about("explain", asked)
        if "id" in asked:
            return timeline_of(asked["channel"], asked["id"], found)
        if "subscriber" not in asked:
            return found
        answers = Answers(found)
        cuts = ",".join(map(str, answers.cuts))
        counted = await node.about("explain", {"channel": asked["channel"], "cuts": cuts}) if cuts else {"nodes": {}}
        return answers.joined(asked["channel"], asked["subscriber"], counts_of(counted))


async def _doctor(node: AdminNode, given: Given) -> object:
    return await examined(node.about)


async def _headroom(node: AdminNode, given: Given) -> object:
    return {"gauges": await gauges_of(node.about)}


_CLAIM = ("stream", "database", "group", "id", "consumer")
OPERATIONS = (
    Operation("POST", "/reload", _reload),
    Operation("GET", "/backup", _backup),
    Operation("GET", "/backup/settings", _backup_settings, is_local=True),
    Operation("POST", "/backup/result", _note_backup, takes=("begun_ms", "failure", "inventory")),
    Operation("GET", "/members", _members, needs_operator=False),
    Operation("POST", "/members/{change}", _change_members, takes=("nodes", "learner", "end")),
    Operation("POST", "/shards/{shard}/leader", _change_members, takes=("node",)),
    Operation("GET", "/upgrade", _upgrade, needs_operator=False),
    Operation("POST", "/upgrade", _finalize, takes=("without",)),
    Operation("GET", "/api/apps", apps.list_apps),
    Operation("POST", "/api/apps", apps.add_app, logged=("id", "name"), takes=apps.ADD_FIELDS),
    Operation("GET", "/api/apps/{app}", apps.show_app),
    Operation(
        "POST",
        "/api/apps/{app}",
        apps.set_app,
        logged=("rotate", "drop_old_secret", "keep_old_secret"),
        takes=apps.SET_FIELDS,
        nullable=apps.FIELDS_WITH_DEFAULTS,
    ),
    Operation("POST", "/api/apps/{app}/remove", apps.remove_app),
    Operation("POST", "/api/apps/{app}/token", apps.make_token, logged=("user",), takes=apps.TOKEN_FIELDS),
    query("GET", "/api/status", "status", needs_operator=False),
    query("GET", "/api/pulse", "pulse", needs_operator=False),
    query("GET", "/api/channels", "channels", join=joined_channels, reads_data=True),
    query("GET", "/api/channel", "channel", reads_data=True),
    query("GET", "/api/history", "history", join=_first, is_alone=True, reads_data=True),
    query("GET", "/api/keys", "keys", join=_first, is_alone=True, reads_data=True),
    query("GET", "/api/key", "key", join=_first, is_alone=True, reads_data=True),
    query("GET", "/api/group", "group", join=_first, is_alone=True, reads_data=True),
    query("POST", "/api/disconnect", "disconnect", logged=("node", "id"), takes=("node", "id")),
    Operation("POST", "/api/publish", _publish, logged=("channel",), takes=("channel", "text", "key")),
    Operation("POST", "/api/claim", _claim, logged=_CLAIM, takes=_CLAIM),
    Operation("GET", "/api/explain", _explain),
    Operation("GET", "/api/apps/{app}/log", debug.read_log),
    Operation("GET", "/api/apps/{app}/channels", debug.list_channels, reads_data=True),
    Operation("GET", "/api/apps/{app}/members", debug.list_members),
    Operation("GET", "/api/apps/{app}/connections", debug.find_connections),
    Operation("GET", "/api/apps/{app}/streams", debug.list_streams, reads_data=True),
    Operation("GET", "/api/apps/{app}/stream", debug.read_stream, reads_data=True),
    Operation(
        "POST",
        "/api/apps/{app}/events",
        debug.send_event,
        logged=("name", "channel"),
        takes=debug.EVENT_FIELDS,
        nullable=("data",),
    ),
    query("POST", "/api/trace", "trace begin", takes=("name", "seconds")),
    query("GET", "/api/trace", "trace part"),
    query("DELETE", "/api/trace", "trace end", takes=("name",)),
    query("GET", "/api/machine", "machine", needs_operator=False),
    query("GET", "/api/clients", "clients"),
    query("GET", "/api/busiest", "busiest"),
    query("GET", "/api/groups", "groups", reads_data=True),
    query("GET", "/api/gaps", "gaps"),
    Operation("GET", "/api/doctor", _doctor),
    Operation("GET", "/api/headroom", _headroom, needs_operator=False),
)


async def answer(operation: Operation, node: AdminNode, request: Request, guard: Guard) -> Response:
    """Carry out an operation that this client may ask for."""
    given: Given = {}
    try:
        if operation.is_local and not guard.is_private:
            raise Refusal("this path is served only on the socket in the node's data directory", status=403)
        given = {**request.query_params, **await _body_of(request)}
        if operation.method != "GET" and (unknown := sorted(given.keys() - operation.takes)):
            known = ", ".join(operation.takes) or "none"
            raise Refusal(f"there is no field {unknown[0]!r} here; the fields are: {known}", status=400)
        stated = {name: value for name, value in given.items() if value is not None or name in operation.nullable}
        given = {**request.query_params, **stated, **request.path_params}
        result = await _carry_out(operation, node, given)
    except (Refusal, BusError) as error:
        refusal = error if isinstance(error, Refusal) else Refusal(str(error), status=503)
        _log_request(operation, request, given, refused=str(refusal))
        return _json(guard.shown(request, {"reasons": refusal.reasons}), refusal.status)
    _log_request(operation, request, given)
    return result if isinstance(result, Response) else _json(guard.shown(request, result))


async def _carry_out(operation: Operation, node: AdminNode, given: Given) -> object:
    """Runs an operation. A node that cannot catch up still reads its data for an operator, but marks the answer."""
    outdated = await _catch_up(node) if operation.reads_data else None
    result: Any = await operation.carry_out(node, given)
    return result if outdated is None else result | {"outdated": outdated}


async def _catch_up(node: AdminNode) -> str | None:
    """Waits until this node has applied all acknowledged writes. Returns the reason if it cannot confirm that."""
    engine = node.ready_engine()
    try:
        await node.turn.call(engine.await_read_index, range(len(engine.shards)))
    except BusError as error:
        return f"this node cannot confirm that it has the latest data: {next(iter(node.unready()), error)}"
    return None


def _json(value: object, status: int = 200) -> Response:
    return Response(_encode(value), status, _HEADERS, "application/json")


def _log_request(operation: Operation, request: Request, given: Given, **more: str) -> None:
    if operation.needs_operator and (operation.method != "GET" or not operation.path.startswith("/api/")):
        client = "the node's socket" if request.client is None else request.client.host
        more |= {name: str(given[name]) for name in operation.logged if name in given}
        log.info("an operator's request", request=f"{operation.method} {request.url.path}", client=client, **more)


async def _body_of(request: Request) -> dict[str, Any]:
    """Reads a request's body as a JSON object. An empty body counts as `{}`. Raises Refusal."""
    body = bytearray()
    async for part in request.stream():
        body += part
        if len(body) > BODY_BYTES_MAX:
            raise Refusal(f"the request's body must have at most {BODY_BYTES_MAX} bytes, got more", status=413)
    try:
        return _decode(decode_text(body).strip() or "{}")
    except (msgspec.DecodeError, OSError, RecursionError) as error:
        if reason := unread_encoding(dict(request.headers.raw), body):
            raise Refusal(reason, status=415) from None
        cause = error.strerror if isinstance(error, OSError) else error
        raise Refusal(f"the request's body must be a JSON object: {cause}", status=400) from None
