"""The operations that examine one app: its log, channels, members, connections, streams, and an event.

operating.py lists them. A log's cursor has a position for each process, and no node keeps it, so the next poll may go
to any node.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from riverbus.console import stream_text, streams
from riverbus.core.delivery.reports import ROWS_DEFAULT, UNKNOWN_REPORT, as_given, limit_of, name_of_text, text_of
from riverbus.core.loop.steps import Task
from riverbus.core.pusher import debug_log, search
from riverbus.core.pusher.publishing import BadRequest, NewEvent
from riverbus.core.pusher.watches import KINDS, STREAM, Filter, LogQuery, Part, Position, Record, Subject
from riverbus.core.streams import search as reader_search
from riverbus.core.streams.search import FoundReaders, ReadersQuery
from riverbus.limits import DEBUG_ABSENT_MAX, STREAM_NAME_BYTES_MAX, WEB_CHANNEL_LENGTH_MAX
from riverbus.messages import NotAccepted
from riverbus.messages.pusher import App
from riverbus.runtime.admin.answers import LogAnswer, LogRecord
from riverbus.runtime.admin.debug_words import user_info_of, worded
from riverbus.runtime.admin.refusal import Refusal, refusing
from riverbus.runtime.pusher.channel_info import PRESENCE, in_turns

if TYPE_CHECKING:
    from riverbus.runtime.admin_node import AdminNode
    from riverbus.runtime.pusher.server import PusherServer

Given = Mapping[str, Any]
EVENT_FIELDS = ("name", "data", "channel", "channels", "socket_id", "idempotency_key")
_POSITION = re.compile(r"([0-9a-f]{1,16})\.([0-9]{1,18})\.([0-9]{1,18})\.([0-9]{1,18})")
_LOG_FIELDS = ("app", "after", "kind", *Subject.__struct_fields__)
_NO_PART = "it does not take part, because it runs an earlier release"
_STREAM_LENGTH_MAX = 2 * STREAM_NAME_BYTES_MAX  # with its escapes
_parts, _records = msgspec.json.Decoder(list[Part]), msgspec.json.Decoder(Record)
_connections = msgspec.json.Decoder(search.Connections)


async def read_log(node: AdminNode, given: Given) -> LogAnswer:
    server, app = await _app_of(node, given)
    with refusing():
        asked = question_of(given)
    with refusing(409):
        found = await node.about(debug_log.REPORT, as_given(asked))
    secrets = {secret for each in server.pusher.apps.values() for secret in each.secrets}
    return await in_turns(answer_of(asked, found, app, secrets))


async def list_channels(node: AdminNode, given: Given) -> object:
    server, app = await _app_of(node, given)
    with refusing():
        texts = _texts(given)
        limit = limit_of(texts)
    if (names := await server.api.info.names(app, texts.get("prefix", ""))) is None:
        raise Refusal("these are too many channels for one answer: give a prefix", status=400)
    found = await server.api.info.check(app, names[:limit], ("subscription_count", "user_count"))
    channels = [
        {"name": name, "subscribers": each.get("subscription_count", 0), "members": each.get("user_count")}
        for name, each in found.items()
    ]
    return {"count": len(names), "channels": channels}


async def list_members(node: AdminNode, given: Given) -> object:
    server, app = await _app_of(node, given)
    with refusing():
        texts = _texts(given)
        limit, name = limit_of(texts), texts.get("channel", "")
        if not name.startswith(PRESENCE):
            raise ValueError(f"channel must begin with {PRESENCE}, as no other has members, got {name!r}")
    members = await server.api.info.members(app, name)
    shown = [{"id": id_, "user_info": user_info_of(info, app)} for id_, info in islice(members.items(), limit)]
    return {"count": len(members), "members": shown}


async def find_connections(node: AdminNode, given: Given) -> object:
    await _app_of(node, given)
    with refusing():
        texts = _texts(given)
        found: Any = await node.about(search.REPORT, texts)
    by_node = {name: _connections.decode(raw) for name, raw in found["nodes"].items()}
    rows = [replace(it, process=_process(name, it.process)) for name in by_node for it in by_node[name].connections]
    count = sum(each.count for each in by_node.values())
    return {"count": count, "connections": search.newest(rows, limit_of(texts)), "silent": _silent(found)}


async def send_event(node: AdminNode, given: Given) -> object:
    server, app = await _app_of(node, given)
    data = given.get("data", "")
    try:
        with refusing():
            text = data if isinstance(data, str) else msgspec.json.encode(data).decode()
            event = msgspec.convert({**given, "data": text}, NewEvent)
        return {"ids": [id_.decode() for id_ in await server.api.publish(app, event)]}
    except BadRequest as error:
        raise Refusal(str(error), status=error.status) from None


# --- streams ----------------------------------------------------------------------------------------------------------


async def list_streams(node: AdminNode, given: Given) -> object:
    _, app = await _app_of(node, given)
    found = msgspec.json.decode(
        await _own_report(node, streams.REPORT, given, prefix=text_of(app.stream_prefix)), type=streams.StreamRows
    )
    keys = [app.stream_prefix + name_of_text(row.name) for row in found.streams]
    readers, silent = await _find_readers(node, ReadersQuery(keys))
    rows = [replace(row, readers=count) for row, count in zip(found.streams, readers.counts, strict=True)]
    return {"streams": rows, "next": found.next, "silent": silent}


async def read_stream(node: AdminNode, given: Given) -> object:
    _, app = await _app_of(node, given)
    if not given.get("stream"):
        raise Refusal("stream must be given, as in stream=answers/7", status=400)
    key = app.stream_prefix + name_of_text(str(given["stream"]))
    found = msgspec.json.decode(await _own_report(node, "key", given, key=text_of(key), database="0"))
    found |= msgspec.json.decode(await _own_report(node, stream_text.REPORT, {}, key=text_of(key)))
    readers, silent = await _find_readers(node, ReadersQuery([key], ROWS_DEFAULT))
    return {**found, "reader_count": readers.counts[0], "readers": readers.rows, "silent": silent}


async def _own_report(node: AdminNode, report_name: str, given: Given, **fixed: str) -> bytes:
    """Returns the JSON of a report from this node's replicas. The report checks the cursor itself."""
    with refusing():
        texts = _texts({name: value for name, value in given.items() if name != "cursor"})
        if given.get("cursor"):
            texts["cursor"] = str(given["cursor"])
        found: Any = await node.about(report_name, texts | fixed, is_alone=True)
    if not found["nodes"]:
        raise NotAccepted("this node has not answered in time; retry is safe")
    [json] = found["nodes"].values()
    return bytes(json)


async def _find_readers(node: AdminNode, asked: ReadersQuery) -> tuple[FoundReaders, dict[str, str]]:
    """Returns the readers at all processes, and the processes that have not answered."""
    readers = FoundReaders([0] * len(asked.keys))
    if not asked.keys:
        return readers, {}
    with refusing():
        found: Any = await node.about(reader_search.REPORT, as_given(asked))
    for name, raw in found["nodes"].items():
        readers.include(msgspec.json.decode(raw, type=FoundReaders), name, asked.rows_max)
    return readers, _silent(found)


# --- the log ----------------------------------------------------------------------------------------------------------


def question_of(given: Given) -> LogQuery:
    """Parses the parameters of a request for an app's debug log. Raises ValueError."""
    if unknown := sorted(given.keys() - _LOG_FIELDS):
        raise ValueError(f"there is no parameter {unknown[0]!r} here; they are: {', '.join(_LOG_FIELDS[1:])}")
    after, texts = str(given.get("after", "")), _texts({**given, "after": ""})
    kinds = frozenset(filter(None, texts.get("kind", "").split(","))) or frozenset(KINDS)
    if not kinds.issubset(KINDS):
        raise ValueError(f"kind must be a list of {', '.join(KINDS)}, got {texts['kind']!r}")
    positions = {}
    for text in filter(None, after.split("-")):
        if (found := _POSITION.fullmatch(text)) is None:
            raise ValueError(f"after must be the field `next` of an earlier answer, got {text[:80]!r}")
        positions[found[1]] = Position(*map(int, found.groups()[1:]))
    return LogQuery(texts["app"], Filter(kinds, msgspec.convert(texts, Subject)), positions)


def answer_of(asked: LogQuery, found: Mapping[str, Any], app: App, secrets: Collection[str]) -> Task[LogAnswer]:
    """Joins the nodes' answers. The cursor keeps the positions of absent processes: an edge may be between homes."""
    answer = LogAnswer([], "", 0, [], _silent(found))
    positions: dict[str, Position] = {}
    for node, part in [(node, part) for node, raw in found["nodes"].items() for part in _parts.decode(raw)]:
        if part.process in positions:  # an edge that has moved while it was asked
            continue
        positions[part.process] = part.position
        answer.left_out += part.left_out
        answer.lapsed += [_process(node, part.gateway)] * part.has_lapsed
        for record in map(_records.decode, part.records):
            answer.records.append(worded(record, _process(node, record.gateway or part.gateway), app, secrets))
            yield 20
    answer.records.sort(key=_order_of)
    absent = [each for each in asked.after.items() if each[0] not in positions][:DEBUG_ABSENT_MAX]
    answer.next = "-".join([".".join([name, *map(str, position)]) for name, position in (*positions.items(), *absent)])
    return answer


def _order_of(record: LogRecord) -> tuple[int, int]:
    """Sorts by time. Within a millisecond, a stream's appends come after its creation and before its closing."""
    if record.kind != STREAM:
        return record.at_ms, 0
    return record.at_ms, 1 if record.what in ("closed", "interrupted") else -1


# --- helpers ----------------------------------------------------------------------------------------------------------


async def _app_of(node: AdminNode, given: Given) -> tuple[PusherServer, App]:
    """Returns the Pusher server and the app that a request names.

    Only an unknown app needs a majority, so a log can be read while the cluster is in trouble.
    """
    if (server := node.pusher) is None:
        raise NotAccepted("this node is starting; retry is safe")
    if given["app"] not in server.pusher.by_id:
        await node.turn.call(server.pusher.catch_up)
    if (app := server.pusher.by_id.get(given["app"])) is None:
        raise Refusal(f"there is no app {given['app']!r}: see `riverbus app list`", status=404)
    return server, app


def _texts(given: Given) -> dict[str, str]:
    """Returns a request's parameters as strings. Raises ValueError if one is too long."""
    for name, value in given.items():
        length_max = _STREAM_LENGTH_MAX if name == "stream" else WEB_CHANNEL_LENGTH_MAX
        if len(str(value)) > length_max:
            raise ValueError(f"{name} must have at most {length_max} characters, got {len(str(value))}")
    return {name: str(value) for name, value in given.items()}


def _process(node: str, gateway: str) -> str:
    return f"{node}/{gateway}" if gateway else node


def _silent(found: Mapping[str, Any]) -> dict[str, str]:
    return {name: _NO_PART if why.startswith(UNKNOWN_REPORT) else why for name, why in found["silent"].items()}
