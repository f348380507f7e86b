"""Redis' commands: each is parsed, each mistake gets Redis' words, COMMAND follows from the table."""

from __future__ import annotations

import pytest

from riverbus import commands
from riverbus.commands import Answered, Command, Publish
from riverbus.commands.fields import DamagedFields, decode_fields, encode_fields
from riverbus.limits import (
    CHANNEL_BYTES_MAX,
    COMMANDS_PER_TURN,
    MESSAGE_BYTES_MAX,
    PUBLISH_RUN_BYTES_MAX,
    PUBLISH_RUN_MESSAGES_MAX,
)
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, ErrorReply, Kind, MessageId, Status, Verbatim
from riverbus.wire.redis.bitmaps import BITMAPS
from riverbus.wire.redis.groups import GROUPS
from riverbus.wire.redis.keys import KEYS, STRINGS
from riverbus.wire.redis.protocol import RedisProtocol
from riverbus.wire.redis.server import HEALTH
from riverbus.wire.redis.streams import STREAMS
from riverbus.wire.redis.table import ROWS, command_of, parse_in_script
from tests.wire.redis.answers import answer_of
from tests.wire.redis.slow_reader import encode


def commands_of(*asked: list[bytes]) -> list[Command]:
    return RedisProtocol(authenticated=True).receive_data(b"".join(map(encode, asked)))


def parse(line: str) -> Command:
    """Of a line of words, through the inline way in."""
    (one,) = RedisProtocol(authenticated=True).receive_data(line.encode() + b"\r\n")
    return one


def error(line: str) -> str:
    answered = parse(line)
    assert isinstance(answered, Answered), answered
    assert isinstance(answered.reply, ErrorReply)
    return answered.reply.text


def reply(line: str) -> object:
    return answer_of(parse(line))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("HELLO", commands.Hello(None, None, None, None)),
        ("HELLO 3 AUTH bob pw SETNAME me", commands.Hello(3, b"bob", b"pw", b"me")),
        ("AUTH pw", commands.Auth(None, b"pw")),
        ("AUTH bob pw", commands.Auth(b"bob", b"pw")),
        ("ping", commands.Ping(None)),
        ("ECHO hi", Answered(b"hi", "echo")),
        ("SELECT 15", commands.Select(15)),
        ("QUIT now", commands.Quit()),
        ("RESET", commands.Reset()),
        ("TIME", commands.Time()),
        ("INFO Server CLIENTS", commands.Info((b"server", b"clients"))),
        ("CONFIG GET maxmemory save", commands.ConfigGet((b"maxmemory", b"save"))),
        ("FUNCTION FLUSH", commands.FunctionFlush()),
        ("EVAL s 1 k a b", commands.Eval(b"s", (b"k",), (b"a", b"b"))),
        ("EVALSHA d 0", commands.Eval(b"d", (), (), "evalsha")),
        ("EVAL_RO s 0", commands.Eval(b"s", (), (), "eval_ro")),
        ("EVALSHA_RO d 0", commands.Eval(b"d", (), (), "evalsha_ro")),
        ("FCALL f 1 k a", commands.Eval(b"f", (b"k",), (b"a",), "fcall")),
        ("FCALL_RO f 0", commands.Eval(b"f", (), (), "fcall_ro")),
        ("FUNCTION LOAD replace c", commands.FunctionLoad(b"c", True)),
        ("FUNCTION RESTORE p FLUSH", commands.FunctionRestore(b"p", "flush")),
        ("FUNCTION DELETE l", commands.FunctionDelete(b"l")),
        ("FUNCTION DUMP", commands.FunctionDump()),
        ("FUNCTION STATS", commands.FunctionStats()),
        ("FUNCTION KILL", commands.FunctionKill()),
        ("SCRIPT LOAD s", commands.ScriptLoad(b"s")),
        ("SCRIPT EXISTS a b", commands.ScriptExists((b"a", b"b"))),
        ("SCRIPT FLUSH async", commands.ScriptFlush()),
        ("SCRIPT KILL", commands.ScriptKill()),
        ("BUS.CHANNELS MATCH a* SORT bytes LIMIT 5", commands.BusChannels(b"a*", "bytes", 5)),
        ("BUS.ERASE c 5-1", commands.Erase((b"c",), (MessageId(5, 1),))),
        ("BUS.CLOSE s", commands.BusClose(b"s")),
        (
            "BUS.TAKE s w l AGAIN restart LEASE 1000 TTL 2 RETRY 3 NAME n",
            commands.BusTake(b"s", b"w", commands.WriterTerms(b"l", 1000, 2, 3, b"n"), "restart"),
        ),
        (
            "BUS.TAKE s w l TTL 2 KEEPTTL",
            commands.BusTake(b"s", b"w", commands.WriterTerms(b"l", ttl_ms=2), is_default_ttl=True),
        ),
        (
            "BUS.TAKE s w l AGAIN step STEP a NOMKSTREAM",
            commands.BusTake(b"s", b"w", commands.WriterTerms(b"l"), "continue", True, b"a", is_default_ttl=True),
        ),
        ("BUS.STEP s w 1 2 a", commands.BusStep(b"s", (b"w", 1, 2), b"a")),
        ("BUS.APPEND s w 1 2 m", commands.BusAppend(b"s", (b"w", 1, 2), (commands.stream_entry(b"m"),))),
        ("BUS.END s w 1 2 failed", commands.BusAppend(b"s", (b"w", 1, 2), (), "failed", "bus.end")),
        ("BUS.LEASE s l AFTER 1 WAIT 2 RELEASE a,b", commands.BusLease(b"s", (b"l", 1, 2, (b"a", b"b")))),
        ("BUS.READ s LAST 2", commands.BusRead(b"s", 2)),
        ("BUS.LEN c", commands.BusLen(b"c")),
        ("BUS.APP 7", commands.BusApp(b"7")),
        ("BUS.APP stream s", commands.BusApp(stream=b"s")),
        ("BUS.APP", commands.BusApp()),
        ("BUS.ERASED", commands.BusErased()),
        ("SLOWLOG GET 5", commands.SlowlogGet(5)),
        ("SLOWLOG GET", commands.SlowlogGet(10)),
        ("FUNCTION LIST", commands.FunctionList()),
        ("LASTSAVE", commands.LastSave()),
        ("SLOWLOG LEN", commands.SlowlogLen()),
        ("SLOWLOG RESET", commands.SlowlogReset()),
        ("LATENCY DOCTOR", Answered(Verbatim(HEALTH), "latency|doctor")),
        ("LATENCY GRAPH x", Answered(ErrorReply("ERR No samples available for event 'x'"), "latency|graph")),
        ("LATENCY HISTOGRAM get", commands.LatencyHistogram((b"get",))),
        ("LATENCY HISTORY x", Answered([], "latency|history")),
        ("LATENCY LATEST", Answered([], "latency|latest")),
        ("LATENCY RESET", Answered(0, "latency|reset")),
        ("MEMORY DOCTOR", Answered(Verbatim(HEALTH), "memory|doctor")),
        ("MEMORY MALLOC-STATS", Answered(Verbatim(""), "memory|malloc-stats")),
        ("MEMORY PURGE", Answered(Status("OK"), "memory|purge")),
        ("MEMORY STATS", commands.MemoryStats()),
        ("MEMORY USAGE k SAMPLES 0", commands.MemoryUsage(b"k")),
        ("MODULE LIST", Answered([], "module|list")),
        ("CLIENT SETNAME me", commands.ClientSetName(b"me")),
        ("CLIENT GETNAME", commands.ClientGetName()),
        ("CLIENT SETINFO LIB-NAME redis-py", commands.ClientSetInfo("lib-name", b"redis-py")),
        ("CLIENT ID", commands.ClientId()),
        ("CLIENT INFO", commands.ClientInfo()),
        ("CLIENT LIST", commands.ClientList(None, None)),
        ("CLIENT LIST TYPE slave", commands.ClientList(None, "replica")),
        ("CLIENT LIST ID 1 2", commands.ClientList((1, 2), None)),
        ("CLIENT KILL 1.2.3.4:5", commands.ClientKill(address=b"1.2.3.4:5", skip_me=False, old_form=True)),
        ("CLIENT KILL ID 7 SKIPME no TYPE pubsub", commands.ClientKill(id=7, skip_me=False, type="pubsub")),
        ("CLIENT KILL MAXAGE 60 TYPE normal", commands.ClientKill(type="normal", min_age_s=60)),
        ("CLIENT KILL ADDR a LADDR b USER c", commands.ClientKill(address=b"a", local_address=b"b", user=b"c")),
        ("CLIENT NO-EVICT on", commands.ClientNoEvict(True)),
        ("CLIENT NO-TOUCH OFF", commands.ClientNoTouch(False)),
        ("CLIENT CACHING no", commands.ClientCaching(False)),
        ("CLIENT GETREDIR", Answered(-1, "client|getredir")),
        ("CLIENT TRACKINGINFO", commands.ClientTrackingInfo()),
        ("CLIENT TRACKING on OPTIN noloop", commands.ClientTracking(True, "optin")),
        ("CLIENT TRACKING OFF BCAST", commands.ClientTracking(False)),
        ("CLIENT PAUSE 100 write", commands.ClientPause(100, True)),
        ("CLIENT PAUSE 100", commands.ClientPause(100, False)),
        ("CLIENT UNPAUSE", commands.ClientUnpause()),
        ("CLIENT UNBLOCK 7 error", commands.ClientUnblock(7, True)),
        ("CONFIG SET a b C d", commands.ConfigSet(((b"a", b"b"), (b"C", b"d")))),
        ("CONFIG RESETSTAT", commands.ConfigResetStat()),
        ("CONFIG REWRITE", Answered(Status("OK"), "config|rewrite")),
        ("ROLE", commands.Role()),
        ("ASKING", Answered(Status("OK"), "asking")),
        ("READONLY", commands.ReadOnly(True)),
        ("READWRITE", commands.ReadOnly(False)),
        *[
            (f"CLUSTER {name}", commands.Cluster(name.lower().split()[0]))
            for name in ("INFO", "LINKS", "MYID", "MYSHARDID", "NODES", "REPLICAS x", "SHARDS", "SLAVES x", "SLOTS")
        ],
        ("CLUSTER KEYSLOT a", commands.ClusterKeySlot(b"a")),
        ("CLUSTER COUNTKEYSINSLOT 5", commands.ClusterKeys("countkeysinslot", 5)),
        ("CLUSTER GETKEYSINSLOT 5 2", commands.ClusterKeys("getkeysinslot", 5, 2)),
        *[
            (f"SENTINEL {name} m", commands.Sentinel(name.lower(), b"m"))
            for name in ("CKQUORUM", "GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS", "SENTINELS", "SLAVES")
        ],
        *[(f"SENTINEL {name}", commands.Sentinel(name.lower())) for name in ("MASTERS", "MYID")],
        ("MONITOR", commands.Monitor()),
        ("WAIT 1 100", commands.Wait(1, 100)),
        ("CLIENT REPLY Skip", commands.ClientReply("skip")),
        ("PUBLISH c m", Publish(b"c", Kind.PUBLISH, [b"m"])),
        ("SPUBLISH c m", Publish(b"c", Kind.SPUBLISH, [b"m"])),
        ("BUS.PUBLISH c m", Publish(b"c", Kind.PUBLISH, [b"m"], "id")),
        ("XADD c * f v", Publish(b"c", Kind.XADD, [encode_fields([b"f", b"v"])], "id")),
        ("SUBSCRIBE a b", commands.Subscribe("channel", (b"a", b"b"))),
        ("PSUBSCRIBE a*", commands.Subscribe("pattern", (b"a*",))),
        ("SSUBSCRIBE a", commands.Subscribe("shard", (b"a",))),
        ("UNSUBSCRIBE", commands.Unsubscribe("channel", ())),
        ("PUNSUBSCRIBE a*", commands.Unsubscribe("pattern", (b"a*",))),
        ("SUNSUBSCRIBE a", commands.Unsubscribe("shard", (b"a",))),
        ("BUS.PUBLISHRUN c p 5 m n", commands.PublishRun(b"c", b"p", 5, (b"m", b"n"))),
        ("BUS.SUBSCRIBE c", commands.BusSubscribe(b"c", None)),
        ("BUS.SUBSCRIBE c since 5-1", commands.BusSubscribe(b"c", MessageId(5, 1))),
        ("BUS.UNSUBSCRIBE c", commands.BusUnsubscribe(b"c")),
        ("PUBSUB CHANNELS", commands.PubsubChannels(None, False)),
        ("PUBSUB SHARDCHANNELS a*", commands.PubsubChannels(b"a*", True)),
        ("PUBSUB NUMSUB", commands.PubsubNumsub((), False)),
        ("PUBSUB SHARDNUMSUB a b", commands.PubsubNumsub((b"a", b"b"), True)),
        ("PUBSUB NUMPAT", commands.PubsubNumpat()),
        ("XRANGE c - +", commands.XRange(b"c", ID_MIN, ID_MAX, None, False)),
        ("XRANGE c 5 5", commands.XRange(b"c", MessageId(5, 0), MessageId(5, SEQ_MAX), None, False)),
        ("XRANGE c (5 (5-1", commands.XRange(b"c", MessageId(5, 1), MessageId(5, 0), None, False)),
        ("XRANGE c (5-18446744073709551615 (6-0", commands.XRange(
            b"c", MessageId(6, 0), MessageId(5, SEQ_MAX), None, False)),
        ("XREVRANGE c + - COUNT 5", commands.XRange(b"c", ID_MIN, ID_MAX, 5, True)),
        ("XRANGE c - + COUNT -1", commands.XRange(b"c", ID_MIN, ID_MAX, 0, False)),
        ("XRANGE c 007-1 +", commands.XRange(b"c", MessageId(7, 1), ID_MAX, None, False)),
        ("XLEN c", commands.XLen(b"c")),
        ("XREAD STREAMS a b 1-1 $", commands.XRead((b"a", b"b"), (MessageId(1, 1), None), None, None)),
        ("XREAD count 5 block 0 streams a 0", commands.XRead((b"a",), (ID_MIN,), 5, 0)),
        ("XREAD COUNT 0 STREAMS a 0", commands.XRead((b"a",), (ID_MIN,), None, None)),
        ("XINFO STREAM c", commands.XInfoStream(b"c", False, 10)),
        ("XINFO STREAM c full COUNT 0", commands.XInfoStream(b"c", True, 0)),
        ("CLIENT MAINT_NOTIFICATIONS OFF", commands.ClientMaintNotifications(None)),
        ("MULTI", commands.Multi()),
        ("EXEC", commands.Exec()),
        ("DISCARD", commands.Discard()),
        ("WATCH a b", commands.Watch((b"a", b"b"))),
        ("UNWATCH", commands.Unwatch()),
    ],
)  # fmt: skip
def test_each_command_is_parsed(line: str, expected: Command) -> None:
    assert parse(line) == expected
    assert type(parse(line)) is type(expected)


def test_the_cases_above_cover_the_table() -> None:
    (mark,) = test_each_command_is_parsed.pytestmark
    tested = {line.lower().replace(" ", "|", 1) for line, _ in mark.args[1]}
    for row in ROWS.values():
        names = [sub.name for sub in row.subcommands.values() if not sub.name.endswith("|help")] or [row.name]
        if row.name in ("acl", "bus.rule", "bus.outbox") or row in (*STREAMS, *GROUPS, *KEYS, *STRINGS):
            continue  # test_users.py, test_rules.py and test_outboxes.py of tests/core/handlers; test_keyspace.py
        if row.group in ("hash", "set", "sorted-set", "list") or row in BITMAPS:
            continue  # compared with redis-server in tests/clients/test_differential.py
        for name in names:
            assert row.name == "command" or any(line.startswith(name) for line in tested), name


@pytest.mark.parametrize(
    ("line", "text"),
    [
        # What redis-server 7.0.15 doesn't know, or says otherwise than 7.2 (the rest: test_against_redis.py).
        ("CLIENT KILL MAXAGE x ID 1", "ERR maxage is not an integer or out of range"),
        ("CLIENT KILL MAXAGE 0", "ERR maxage should be greater than 0"),
        ("CLIENT SETINFO x y", "ERR Unrecognized option 'x'"),
        (f"CLIENT SETINFO LIB-NAME {'x' * 257}", "ERR lib-name of 257 bytes, the limit is 256"),
        (f"CLIENT SETNAME {'x' * 257}", "ERR client name of 257 bytes, the limit is 256"),
        ("CLIENT SETINFO lib-ver 'a b'", "ERR lib-ver cannot contain spaces, newlines or special characters."),
        ("XREAD STREAMS a b 0",
         "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified."),
        ("GEOPOS a b",
         "ERR unknown command 'GEOPOS', with args beginning with: 'a' 'b' (Riverbus does not support geo indexes)"),
        (
            "PUBLISH __riverbus__:gap x",
            "ERR a name must not begin with the reserved __riverbus__:, got '__riverbus__:gap'",
        ),
        ("BUS.SUBSCRIBE c FROM 5", "ERR syntax error"),
        ("BUS.SUBSCRIBE c SINCE", "ERR syntax error"),
        ("BUS.SUBSCRIBE c SINCE x", "ERR Invalid stream ID specified as stream command argument"),
        ("CONFIG STORE", "ERR unknown subcommand 'STORE'. Try CONFIG HELP."),
    ],
)  # fmt: skip
def test_errors_that_are_ours_or_newer(line: str, text: str) -> None:
    assert error(line) == text


def test_a_script_is_told_which_command_is_unknown() -> None:
    text = "ERR Unknown Redis command called from script: 'geopos', with args beginning with: 'k' 'a' 'b'"
    text += " (Riverbus does not support geo indexes)"
    assert parse_in_script([b"geopos", b"k", b"a", b"b"], False) == Answered(ErrorReply(text))


def test_what_is_too_large_is_refused_alone() -> None:
    good = [b"PUBLISH", b"c", b"m"]
    large = [b"PUBLISH", b"c", bytes(MESSAGE_BYTES_MAX + 1)]
    largest = [b"PUBLISH", b"c", bytes(MESSAGE_BYTES_MAX)]
    wide = [b"PUBLISH", b"c" * (CHANNEL_BYTES_MAX + 1), b"m"]
    first, refused, second, name_refused, third = commands_of(good, large, largest, wide, good)
    assert (first, second, third) == (parse("PUBLISH c m"), Publish(b"c", 0, [largest[2]]), parse("PUBLISH c m"))
    assert refused == Answered(ErrorReply("ERR message of 8388609 bytes, the limit is 8388608"), "publish", True)
    assert name_refused == Answered(
        ErrorReply("ERR a key or channel of 16385 bytes: the limit is 16384"), "publish", True
    )


def test_an_error_says_whether_the_command_exists() -> None:
    """So that a session can refuse it before AUTH, and queue or abort it in MULTI, as Redis does."""
    for line, name in [("NOPE", ""), ("GET", ""), ("ECHO", ""), ("CLIENT NOPE", ""), ("SELECT x", "select"),
                       ("CLIENT KILL ID x", "client|kill"), ("COMMAND COUNT", "command|count")]:  # fmt: skip
        answered = parse(line)
        assert isinstance(answered, Answered)
        assert answered.command == name


# --- runs -------------------------------------------------------------------------------------------------------------


def payloads_of(parsed: list[Command]) -> list[list[bytes]]:
    return [one.payloads for one in parsed if isinstance(one, Publish)]


def test_publishes_to_one_channel_become_one_command() -> None:
    publishes = [[b"PUBLISH", b"c", b"%d" % number] for number in range(300)]
    (run,) = commands_of(*publishes)
    assert run == Publish(b"c", Kind.PUBLISH, [b"%d" % number for number in range(300)])


def test_a_run_ends_where_channel_kind_or_style_changes() -> None:
    asked = [
        [b"PUBLISH", b"a", b"1"], [b"publish", b"a", b"2"], [b"PUBLISH", b"b", b"3"], [b"SPUBLISH", b"b", b"4"],
        [b"BUS.PUBLISH", b"b", b"5"], [b"PUBLISH", b"b", b"6"], [b"PING"], [b"PUBLISH", b"b", b"7"],
        [b"PUBLISH", b"b"], [b"PUBLISH", b"b", b"8"],
    ]  # fmt: skip
    assert payloads_of(commands_of(*asked)) == [[b"1", b"2"], [b"3"], [b"4"], [b"5"], [b"6"], [b"7"], [b"8"]]


@pytest.mark.parametrize("size", [0, 100, 1000, 4096, 4097, PUBLISH_RUN_BYTES_MAX, PUBLISH_RUN_BYTES_MAX + 1])
def test_runs_are_bounded(size: int) -> None:
    count = 2500 if size < 4096 else 60
    runs = payloads_of(commands_of(*[[b"PUBLISH", b"c", b"x" * size]] * count))
    assert sum(map(len, runs)) == count
    assert all(len(run) <= PUBLISH_RUN_MESSAGES_MAX for run in runs)
    assert all(len(run) == 1 or sum(map(len, run)) <= PUBLISH_RUN_BYTES_MAX for run in runs)


def test_xadd_runs_keep_every_field() -> None:
    asked = [[b"XADD", b"c", b"*", b"f", b"v", b"n", b"%d" % number] for number in range(50)]
    (run,) = payloads_of(commands_of(*asked))
    assert [decode_fields(body) for body in run] == [args[3:] for args in asked]


def test_a_payload_that_looks_like_the_protocol_is_a_payload() -> None:
    inner = encode([b"PUBLISH", b"c", b"x"])
    asked = [[b"PUBLISH", b"c", payload] for payload in [b"a", b"b", inner, b"\r\n" + inner, inner * 3, b"c", b"d"] * 9]
    assert payloads_of(commands_of(*asked)) == [[args[2] for args in asked]]


# --- COMMAND ----------------------------------------------------------------------------------------------------------


def test_command_count_list_and_info_agree() -> None:
    everything = reply("COMMAND")
    assert isinstance(everything, list)
    assert reply("COMMAND COUNT") == len(everything) == len(ROWS)
    assert reply("COMMAND INFO") == everything
    names = reply("COMMAND LIST")
    assert isinstance(names, list)
    assert {"publish", "client|setinfo", "bus.subscribe"} < set(names)
    for subcommand in ("INFO", "DOCS"):
        assert len(reply(f"COMMAND {subcommand} {' '.join(names)}")) == len(names)


def test_command_info_and_docs_of_some() -> None:
    info = reply("COMMAND INFO Publish nope client|id")
    assert isinstance(info, list)
    assert info[0][:6] == ["publish", 3, frozenset(map(Status, ["pubsub", "loading", "stale", "fast"])), 0, 0, 0]
    assert info[1] is None
    assert info[2][0] == "client|id"
    docs = reply("COMMAND DOCS xlen nope")
    assert isinstance(docs, dict)
    assert list(docs) == ["xlen"]
    assert set(docs["xlen"]) == {"summary", "since", "group", "complexity"}


def test_every_row_is_complete() -> None:
    for row in ROWS.values():
        for one in (row, *row.subcommands.values()):
            assert one.summary.endswith((".", "?")), one.name
            assert one.since, one.name
            assert one.group, one.name
            assert bool(row.subcommands) or one.complexity, one.name
            assert one.name == one.name.lower()


def test_help_lists_the_subcommands() -> None:
    lines = reply("PUBSUB HELP")
    assert isinstance(lines, list)
    texts = [line.text for line in lines]
    assert texts[0] == "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    assert "NUMSUB [<channel> ...]" in texts
    assert texts[-2:] == ["HELP", "    Print this help."]


def test_command_of_never_raises_on_any_arity() -> None:
    for row in ROWS.values():
        for one in (row, *row.subcommands.values()):
            name = [part.encode() for part in one.name.split("|")]
            for count in range(8):
                for word in (b"", b"0", b"*", b"\xff", b"x" * 300, b"COUNT", b"STREAMS"):
                    command_of(name + [word] * count)


# --- fields -----------------------------------------------------------------------------------------------------------


def test_fields_come_back_and_damage_is_found() -> None:
    fields = [b"", b"x" * 300, b"\r\n", b"\x00"]
    body = encode_fields(fields)
    assert decode_fields(body) == fields
    for damaged in (b"", body[:-1], body + b"x", b"\xff" * 4, b"\x01" + body[1:], bytes(4), body[:4]):
        with pytest.raises(DamagedFields):
            decode_fields(damaged)
    for wrong in ([], [b"odd"]):
        with pytest.raises(ValueError):
            encode_fields(wrong)


@pytest.mark.parametrize("request_", [b"PING\r\n", b"*1\r\n$4\r\nPING\r\n"], ids=["inline", "framed"])
def test_a_chunk_of_many_small_commands_is_read_in_parts(request_: bytes) -> None:
    protocol = RedisProtocol(authenticated=True)
    sizes = [len(protocol.receive_data(request_ * 10_000))]
    while protocol.has_more:
        sizes.append(len(protocol.receive_data(b"")))
    assert sum(sizes) == 10_000
    assert max(sizes) < 1.1 * COMMANDS_PER_TURN
