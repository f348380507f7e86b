"""Stream commands of Redis 8, as Redis documents them: no server that the tests can install has them.

https://redis.io/docs/latest/commands/xdelex/ (and xackdel, xnack, xadd, xcfgset), Redis 8.2 to 8.8;
https://redis.io/docs/latest/develop/data-types/streams/idempotency/. Where a page leaves something open, the replies
are those that Redis' own tests expect (tests/unit/type/stream-cgroups.tcl).
"""

from __future__ import annotations

import pytest

from riverbus.commands import Answered, Publish
from riverbus.core.state import execute
from riverbus.wire.redis.table import command_of
from tests.core.state.shard import Shard, plain

NOTHING_PENDING = [0, None, None, None]


def says(shard: Shard, line: str) -> object:
    command = command_of(line.encode().split())
    if isinstance(command, Answered):
        return plain(command.reply)
    if isinstance(command, Publish):
        [payload] = command.payloads
        return str(shard.publish(command.channel, payload, kind=command.kind))
    return shard.ask(command) if type(command) in execute.READS else shard.do(command)


@pytest.fixture
def shard() -> Shard:
    """Two entries, which two groups have been given."""
    shard = Shard()
    for line in ("XADD s 1-0 f v", "XADD s 2-0 f v", "XGROUP CREATE s one 0", "XGROUP CREATE s two 0"):
        says(shard, line)
    for group in ("one", "two"):
        says(shard, f"XREADGROUP GROUP {group} consumer-of-{group} STREAMS s >")
    return shard


def pending_of(group: str) -> list[object]:
    return [2, b"1-0", b"2-0", [[b"consumer-of-" + group.encode(), b"2"]]]


# --- XDELEX -----------------------------------------------------------------------------------------------------------


def test_xdelex_of_what_is_not_there_is_minus_one_for_each_id(shard: Shard) -> None:
    assert says(shard, "XDELEX s KEEPREF IDS 2 1526919030474-55 1526919030474-56") == [-1, -1]
    assert says(shard, "XDELEX nothing IDS 2 1-0 2-0") == [-1, -1]
    assert says(shard, "XLEN s") == 2


@pytest.mark.parametrize("option", ["", "KEEPREF "])
def test_xdelex_keepref_keeps_what_is_pending_and_is_the_default(shard: Shard, option: str) -> None:
    assert says(shard, f"XDELEX s {option}IDS 3 1-0 2-0 3-0") == [1, 1, -1]
    assert says(shard, "XRANGE s - +") == []
    assert says(shard, "XPENDING s one") == pending_of("one")


def test_xdelex_delref_takes_it_from_all_groups(shard: Shard) -> None:
    assert says(shard, "XDELEX s DELREF IDS 2 1-0 2-0") == [1, 1]
    assert says(shard, "XPENDING s one") == says(shard, "XPENDING s two") == NOTHING_PENDING


def test_xdelex_delref_of_a_deleted_entry_still_takes_its_references(shard: Shard) -> None:
    says(shard, "XDEL s 1-0 2-0")
    assert says(shard, "XPENDING s one") == pending_of("one")
    assert says(shard, "XDELEX s DELREF IDS 2 1-0 2-0") == [-1, -1]
    assert says(shard, "XPENDING s one") == says(shard, "XPENDING s two") == NOTHING_PENDING


def test_xdelex_acked_deletes_what_all_groups_have_read_and_acknowledged(shard: Shard) -> None:
    assert says(shard, "XDELEX s ACKED IDS 2 1-0 2-0") == [2, 2]
    says(shard, "XACK s one 1-0 2-0")
    assert says(shard, "XDELEX s ACKED IDS 2 1-0 2-0") == [2, 2]
    says(shard, "XACK s two 1-0")
    assert says(shard, "XDELEX s ACKED IDS 2 1-0 2-0") == [1, 2]
    says(shard, "XADD s 3-0 f v")
    assert says(shard, "XDELEX s ACKED IDS 1 3-0") == [2], "nobody has read it"


def test_xdelex_acked_asks_the_groups_that_there_are(shard: Shard) -> None:
    """For a stream without groups, the documentation contradicts Redis' own tests. These count."""
    says(shard, "XGROUP DESTROY s one")
    assert says(shard, "XDELEX s ACKED IDS 1 1-0") == [2]
    says(shard, "XGROUP DESTROY s two")
    assert says(shard, "XDELEX s ACKED IDS 2 1-0 2-0") == [1, 1]


def test_xdelex_acked_keeps_what_the_slowest_group_has_not_come_to() -> None:
    shard = Shard()
    for number in range(1, 6):
        says(shard, f"XADD s {number}-0 f v")
    says(shard, "XGROUP CREATE s slow 1-0")
    says(shard, "XGROUP CREATE s fast 3-0")
    assert says(shard, "XDELEX s ACKED IDS 2 1-0 2-0") == [1, 2]
    says(shard, "XGROUP DESTROY s slow")
    assert says(shard, "XDELEX s ACKED IDS 1 2-0") == [1]


# --- XACKDEL ----------------------------------------------------------------------------------------------------------


def test_xackdel_of_what_is_not_there_is_minus_one_for_each_id(shard: Shard) -> None:
    assert says(shard, "XACKDEL nothing one IDS 2 1-0 2-0") == [-1, -1]
    assert says(shard, "XACKDEL s one IDS 2 8-0 9-0") == [-1, -1]


def test_xackdel_keepref_leaves_the_other_groups_alone(shard: Shard) -> None:
    assert says(shard, "XACKDEL s one KEEPREF IDS 2 1-0 2-0") == [1, 1]
    assert says(shard, "XRANGE s - +") == []
    assert says(shard, "XPENDING s one") == NOTHING_PENDING
    assert says(shard, "XPENDING s two") == pending_of("two")
    assert says(shard, "XACKDEL s two KEEPREF IDS 2 1-0 2-0") == [1, 1]
    assert says(shard, "XPENDING s two") == NOTHING_PENDING


def test_xackdel_delref_takes_it_from_all_groups(shard: Shard) -> None:
    assert says(shard, "XACKDEL s one DELREF IDS 2 1-0 2-0") == [1, 1]
    assert says(shard, "XLEN s") == 0
    assert says(shard, "XPENDING s one") == says(shard, "XPENDING s two") == NOTHING_PENDING
    assert says(shard, "XACKDEL s two DELREF IDS 2 1-0 2-0") == [-1, -1]


def test_xackdel_acked_deletes_with_the_last_group(shard: Shard) -> None:
    assert says(shard, "XACKDEL s one ACKED IDS 2 1-0 2-0") == [2, 2]
    assert says(shard, "XLEN s") == 2
    assert says(shard, "XPENDING s one") == NOTHING_PENDING
    assert says(shard, "XPENDING s two") == pending_of("two")
    assert says(shard, "XACKDEL s two ACKED IDS 2 1-0 2-0") == [1, 1]
    assert says(shard, "XLEN s") == 0


@pytest.mark.parametrize("command", ["XDELEX s", "XACKDEL s one"])
@pytest.mark.parametrize(
    ("rest", "error"),
    [
        ("IDS abc 1-1", "ERR Number of IDs must be a positive integer"),
        ("IDS 0 1-1", "ERR Number of IDs must be a positive integer"),
        ("IDS -5 1-1", "ERR Number of IDs must be a positive integer"),
        ("IDS 3 1-1 2-2", "ERR The `numids` parameter must match the number of arguments"),
        ("IDS 1 1-1 2-2", "ERR syntax error"),
        ("IDS 1 1-1 IDS 1 2-2", "ERR syntax error"),
        ("KEEPREF DELREF IDS 1 1-1", "ERR syntax error"),
        ("KEEPREF ACKED IDS 1 1-1", "ERR syntax error"),
        ("DELREF ACKED IDS 1 1-1", "ERR syntax error"),
    ],
)
def test_what_is_no_list_of_ids_is_refused(shard: Shard, command: str, rest: str, error: str) -> None:
    assert says(shard, f"{command} {rest}") == error


@pytest.mark.parametrize("command", ["XDELEX s", "XACKDEL s one"])
def test_the_ids_may_come_before_the_option(shard: Shard, command: str) -> None:
    assert says(shard, f"{command} IDS 2 1-0 9-0 ACKED") == [2, -1]


# --- XNACK ------------------------------------------------------------------------------------------------------------


def test_an_entry_given_back_is_pending_for_nobody(shard: Shard) -> None:
    assert says(shard, "XNACK s one FAIL IDS 3 1-0 1-0 9-0") == 2
    assert says(shard, "XPENDING s one") == [2, b"1-0", b"2-0", [[b"consumer-of-one", b"1"]]]
    assert says(shard, "XPENDING s one IDLE 1000 - + 9") == [[b"1-0", b"", -1, 1]]
    assert says(shard, "XREADGROUP GROUP one consumer-of-one STREAMS s 0") == [[b"s", [[b"2-0", [b"f", b"v"]]]]]
    assert says(shard, "XGROUP DELCONSUMER s one consumer-of-one") == 1
    assert says(shard, "XPENDING s one - + 9") == [[b"1-0", b"", -1, 1]]
    assert says(shard, "XINFO GROUPS s")[0][b"consumers"] == 0
    assert says(shard, "XACK s one 1-0") == 1
    assert says(shard, "XPENDING s two") == pending_of("two")


@pytest.mark.parametrize(
    ("how", "deliveries"),
    [("SILENT", 0), ("FAIL", 1), ("FATAL", 2**63 - 1), ("FATAL RETRYCOUNT 42", 42), ("SILENT RETRYCOUNT 0", 0)],
)
def test_the_mode_says_how_often_it_was_delivered(shard: Shard, how: str, deliveries: int) -> None:
    assert says(shard, f"XNACK s one {how} IDS 1 1-0") == 1
    assert says(shard, "XPENDING s one - + 1") == [[b"1-0", b"", -1, deliveries]]
    says(shard, "XCLAIM s one ann 0 1-0")
    assert says(shard, "XPENDING s one - + 1") == [[b"1-0", b"ann", 0, min(deliveries + 1, 2**63 - 1)]]


def test_force_gives_back_what_nobody_had(shard: Shard) -> None:
    says(shard, "XACK s one 1-0 2-0")
    says(shard, "XDEL s 2-0")
    assert says(shard, "XNACK s one FAIL IDS 1 1-0") == 0
    assert says(shard, "XNACK s one FAIL IDS 2 1-0 2-0 FORCE") == 1, "an entry that is not there is left out"
    assert says(shard, "XPENDING s one - + 9") == [[b"1-0", b"", -1, 0]]


def test_what_was_given_back_first_is_claimed_first(shard: Shard) -> None:
    """Whatever its id, and before an entry whose consumer has had it since 1970."""
    for number in (3, 4):
        says(shard, f"XADD s {number}-0 f v")
    says(shard, "XREADGROUP GROUP one ann STREAMS s >")
    says(shard, "XCLAIM s one ann 0 1-0 TIME 0")
    says(shard, "XNACK s one FAIL IDS 2 4-0 2-0")
    says(shard, "XNACK s one FAIL IDS 1 3-0")
    claimed = [[number, [b"f", b"v"], shard.at_ms, 1] for number in (b"4-0", b"2-0", b"3-0")]
    claimed.append([b"1-0", [b"f", b"v"], shard.at_ms, 2])
    assert says(shard, "XREADGROUP GROUP one bob CLAIM 500 STREAMS s >") == [[b"s", claimed]]


def test_what_was_given_back_is_idle_for_as_long_as_asked(shard: Shard) -> None:
    says(shard, "XNACK s one FAIL IDS 2 1-0 2-0")
    assert says(shard, f"XCLAIM s one ann {2**63 - 1} 1-0 JUSTID") == [b"1-0"]
    assert says(shard, f"XAUTOCLAIM s one ann {2**63 - 1} 0 JUSTID") == [b"0-0", [b"2-0"], []]


def test_xinfo_counts_what_was_given_back(shard: Shard) -> None:
    says(shard, "XNACK s one FAIL IDS 2 1-0 2-0")
    says(shard, "XACK s one 1-0")
    one, two = says(shard, "XINFO STREAM s FULL")[b"groups"]
    assert (one[b"pel-count"], one[b"nacked-count"], one[b"pending"]) == (1, 1, [[b"2-0", b"", 0, 1]])
    assert b"nacked-count" not in two, "as Redis 7.2 answers, until the group has had an XNACK"


# --- idempotent production --------------------------------------------------------------------------------------------


def of_window(shard: Shard) -> dict[str, object]:
    info = says(shard, "XINFO STREAM s")
    assert isinstance(info, dict)
    return {name.decode(): value for name, value in info.items() if b"idmp" in name or b"ids-" in name}


@pytest.mark.parametrize("mode", ["IDMP producer message", "IDMPAUTO producer"])
def test_a_message_that_is_sent_again_is_not_added_again(mode: str) -> None:
    shard = Shard()
    first = says(shard, f"XADD s {mode} * field value")
    assert says(shard, f"XADD s {mode} * field value") == first
    assert says(shard, "XLEN s") == 1


def test_the_content_is_the_id_in_the_automatic_mode_alone() -> None:
    shard = Shard()
    says(shard, "XADD s IDMP p 1 * f one")
    says(shard, "XADD s IDMP p 1 * f two")
    assert says(shard, "XLEN s") == 1
    says(shard, "XADD s IDMPAUTO q * f one")
    says(shard, "XADD s IDMPAUTO q * f two")
    assert says(shard, "XLEN s") == 3


def test_producers_are_apart_and_xinfo_counts() -> None:
    shard = Shard()
    for line in ("IDMP p 1", "IDMP q 1", "IDMP q 2", "IDMP q 2"):
        says(shard, f"XADD s {line} * f v")
    assert of_window(shard) == {
        "idmp-duration": 100,
        "idmp-maxsize": 100,
        "pids-tracked": 2,
        "iids-tracked": 3,
        "iids-added": 3,
        "iids-duplicates": 1,
    }


def test_an_id_is_forgotten_after_the_duration() -> None:
    shard = Shard()
    first = says(shard, "XADD s IDMP p 1 * f v")
    assert says(shard, "XCFGSET s IDMP-DURATION 300") == "OK"
    first = says(shard, "XADD s IDMP p 1 * f v")
    shard.tick(299_000)
    assert says(shard, "XADD s IDMP p 1 * f v") == first
    shard.tick(2_000)
    assert says(shard, "XADD s IDMP p 1 * f v") != first


def test_the_size_is_stronger_than_the_duration() -> None:
    shard = Shard()
    says(shard, "XADD s * f v")
    assert says(shard, "XCFGSET s IDMP-DURATION 300 IDMP-MAXSIZE 2") == "OK"
    made = [says(shard, f"XADD s IDMP p {number} * f v") for number in range(3)]
    assert says(shard, "XADD s IDMP p 2 * f v") == made[2]
    assert says(shard, "XADD s IDMP p 1 * f v") == made[1]
    assert says(shard, "XADD s IDMP p 0 * f v") != made[0]


def test_other_settings_forget_all_and_the_same_ones_nothing() -> None:
    """The page on idempotency says so. The one on XCFGSET does not distinguish the two cases."""
    shard = Shard()
    first = says(shard, "XADD s IDMP p 1 * f v")
    says(shard, "XCFGSET s IDMP-DURATION 100")
    assert says(shard, "XADD s IDMP p 1 * f v") == first
    says(shard, "XCFGSET s IDMP-DURATION 101")
    assert says(shard, "XADD s IDMP p 1 * f v") != first


def test_xcfgset_refuses_what_its_page_says() -> None:
    shard = Shard()
    says(shard, "SET string v")
    assert says(shard, "XCFGSET none IDMP-DURATION 300") == "ERR no such key"
    assert str(says(shard, "XCFGSET string IDMP-DURATION 300")).startswith("WRONGTYPE ")
    says(shard, "XADD s 1-0 f v")
    for wrong in ("", " IDMP-DURATION", " IDMP-DURATION 0", " IDMP-DURATION 86401", " IDMP-MAXSIZE 0"):
        assert str(says(shard, f"XCFGSET s{wrong}")).startswith("ERR "), wrong
    assert str(says(shard, "XCFGSET s IDMP-MAXSIZE 10001")).startswith("ERR ")
    assert says(shard, "XCFGSET s IDMP-DURATION 86400 IDMP-MAXSIZE 10000") == "OK"
