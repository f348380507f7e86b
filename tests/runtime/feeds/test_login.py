"""Both sides of an edge's login, without sockets."""

import pytest

from riverbus.messages.feed import VERSION
from riverbus.runtime.config.units import Address
from riverbus.runtime.feeds.login import (
    LINE_BYTES_MAX,
    MAGIC,
    Accepted,
    ClientPorts,
    EdgeLogin,
    Hello,
    HomeLogin,
    LoginError,
    Proof,
    Refused,
    encode,
)

OLD, NEW = b"the old secret of edges", b"the new secret of edges"
DOORS = ClientPorts(Address("127.0.0.1", 6380), False, Address("127.0.0.1", 6001))


class Pair:
    def __init__(self, secret=NEW, version=VERSION, cluster_id="", name="edge:1", danger="", nonce=b"home"):
        self.up, self.down, self.errors = [], [], {}
        self.edge = EdgeLogin(Hello(version, b"edge", name, cluster_id, DOORS), secret, self.up.append)
        self.home = HomeLogin(nonce, (OLD, NEW), "ours", lambda _: danger, self.down.append)

    def talk(self):
        """One byte at a time. `up` and `down` keep all that was sent."""
        self.edge.start()
        for at in range(3):
            for side, lines in ((self.home, self.up), (self.edge, self.down)):
                for byte in b"".join(lines[at : at + 1]) if side not in self.errors else b"":
                    try:
                        side.receive(bytes([byte]))
                    except LoginError as error:
                        self.errors[side] = error
                        break
        return self


@pytest.mark.parametrize("secret", [OLD, NEW])
def test_any_listed_secret_logs_in_and_is_never_sent(secret):
    pair = Pair(secret).talk()
    assert (pair.edge.is_done, pair.edge.cluster_id, pair.home.is_done) == (True, "ours", False)
    pair.edge.accept()
    pair.home.receive(pair.up[-1] + b"the feed")
    assert (pair.home.is_done, pair.home.secret, pair.home.rest) == (True, secret, b"the feed")
    assert pair.home.theirs.client_ports == DOORS
    assert secret not in b"".join(pair.up + pair.down)


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"secret": b"a secret of somebody else"}, "secret is not in the upstream node's gateway.secret_file"),
        ({"version": VERSION + 1}, f"version {VERSION + 1}, but the upstream node uses {VERSION}"),
        ({"cluster_id": "theirs"}, "serves another cluster, theirs"),
        ({"name": ""}, "lacks its name"),
        ({"name": "two\nlines"}, "bad frame"),
        ({"danger": "\x1b" + "\U0001f600" * 5000}, "?\U0001f600"),
    ],
)
def test_both_sides_learn_the_same_reason(given, reason):
    pair = Pair(**given).talk()
    at_home, at_edge = pair.errors[pair.home], pair.errors[pair.edge]
    assert reason in str(at_home)
    assert (str(at_edge), at_edge.is_theirs, at_home.is_theirs) == (str(at_home), True, False)


def test_a_stranger_learns_nothing_of_the_cluster():
    assert b"ours" not in b"".join(Pair(b"a secret of somebody else", cluster_id="theirs").talk().down)


def test_a_proof_works_in_no_other_login_and_not_backwards():
    recorded, home = Pair().talk(), Pair(nonce=b"another").home
    with pytest.raises(LoginError, match="secret is not in"):
        home.receive(b"".join(recorded.up))
    pair = Pair()
    pair.edge.start()
    pair.edge.receive(encode(Hello(VERSION, b"home")))
    with pytest.raises(LoginError, match="the upstream node does not know"):
        pair.edge.receive(pair.up[1])


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"*1\r\n", "speaks another protocol"),
        (b"GET / HTTP/1.1\r\n", "speaks another protocol"),
        (b"\x16\x03\x01\x02\x00", "only the edge speaks TLS"),
        (MAGIC + b"x" * LINE_BYTES_MAX, "more than"),
        (MAGIC + b"{\n", "bad frame"),
        (MAGIC + b'{"type": "Refused", "reason": "\xff"}\n', "bad frame"),
        (MAGIC + b'{"a":' + b"[" * 4000 + b"\n", "bad frame"),
        (MAGIC + b'{"type": "Future", "version": 999}\n', "version 999"),
        (encode(Proof(b"")), "an unexpected Proof"),
        (encode(Hello(VERSION, b"", "edge", "", DOORS)) + encode(Accepted()), "an unexpected"),
    ],
    ids=lambda value: value[:20] if isinstance(value, str) else "",
)
def test_bad_input_is_refused_with_its_reason(data, reason):
    pair = Pair()
    with pytest.raises(LoginError, match=reason) as raised:
        pair.home.receive(data)
    assert pair.down[-1] == encode(Refused(str(raised.value)))
