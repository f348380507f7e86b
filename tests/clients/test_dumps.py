"""Keys move between a real server and Riverbus, by DUMP, RESTORE and MIGRATE."""

from contextlib import closing

import pytest
import redis

from riverbus.conformance.redis.server import Wire
from riverbus.core.model.rdb.streams import STREAM_VERSIONS
from tests.core.state.dumps.samples import SAMPLES, contents, make, raw_client
from tests.kit.redis_server import redis_server

pytestmark = pytest.mark.needs("redis-server")

OPTIONS = """0; 0; 0 replace; -1 REPLACE; x REPLACE; 0 OTHER; 0 IDLETIME; 0 IDLETIME -1; 0 IDLETIME x; 0 FREQ 256;
    0 FREQ -1; 0 FREQ 1 IDLETIME 1; 0 REPLACE FREQ 255; 0 REPLACE IDLETIME 9; 1 ABSTTL; 1 ABSTTL REPLACE; 1 ABSTTL"""


@pytest.fixture(scope="module")
def their_port(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis"), "--sanitize-dump-payload", "yes") as port:
        yield port


@pytest.fixture
def our_port(cluster):
    port = cluster.nodes[1].resp_port
    yield port
    with raw_client(port) as client:
        client.delete("k")


def version_of(payload):
    return int.from_bytes(payload[-10:-8], "little")


def test_each_restores_the_dumps_of_the_other(our_port, their_port):
    moved = []
    with raw_client(our_port) as ours, raw_client(their_port) as theirs:
        for name, lines in SAMPLES.items():
            try:
                make(theirs.execute_command, lines)
            except redis.ResponseError:
                continue  # this server lacks a command
            payload = theirs.dump("k")
            with_counts = version_of(payload) > 9
            expected = contents(theirs.execute_command, with_counts)
            ours.restore("k", 0, payload, replace=True)
            if version_of(ours.dump("k")) > STREAM_VERSIONS.get(payload[0], version_of(payload)):
                continue  # this server would refuse it
            theirs.restore("k", 0, ours.dump("k"), replace=True)
            assert contents(theirs.execute_command, with_counts) == expected, name
            moved.append(name)
    assert SAMPLES.keys() - moved <= {"producers", "nacks", "long-unportable"}


def test_the_replies_are_those_of_redis(our_port, their_port):
    with closing(Wire(our_port)) as ours, closing(Wire(their_port)) as theirs:
        theirs.ask(b"SET", b"k", b"value")
        _, payload = theirs.ask(b"DUMP", b"k")
        theirs.ask(b"DEL", b"k")
        lines = [line.encode().split() for line in OPTIONS.split(";")]
        commands = [[b"RESTORE", b"k", ttl, payload, *options] for ttl, *options in lines]
        commands += [[b"DUMP", b"k"], [b"DUMP"], [b"RESTORE", b"k", b"0"], [b"RESTORE", b"k", b"0", payload[1:]]]
        assert [ours.ask(*words) for words in commands] == [theirs.ask(*words) for words in commands]


def test_redis_migrates_keys(our_port, their_port):
    with raw_client(our_port, db=9) as ours, raw_client(their_port) as theirs:

        def migrate(*options):
            target = "127.0.0.1", our_port, "", 9, 30_000
            return theirs.execute_command("MIGRATE", *target, *options, "AUTH2", "mover", "pw", "KEYS", "jobs", "k")

        make(theirs.execute_command, SAMPLES["groups"])
        expected = contents(theirs.execute_command, with_counts=False)
        theirs.zadd("jobs", {f"job {number}": number for number in range(5000)})
        theirs.expire("jobs", 1000)
        ours.execute_command("ACL", "SETUSER", "mover", "on", ">pw", "~*", "+@all", "-@dangerous")
        try:
            with pytest.raises(redis.ResponseError, match="NOPERM"):
                migrate()
            ours.execute_command("ACL", "SETUSER", "mover", "+restore")
            assert migrate("COPY") == b"OK"
            with pytest.raises(redis.ResponseError, match="BUSYKEY"):
                migrate()
            assert migrate("REPLACE") == b"OK"
            assert theirs.exists("jobs", "k") == 0
            assert contents(ours.execute_command, with_counts=False) == expected
            assert ours.zcard("jobs") == 5000
            assert 900 < ours.ttl("jobs") <= 1000
        finally:
            ours.execute_command("ACL", "DELUSER", "mover")
            ours.delete("jobs", "k")
