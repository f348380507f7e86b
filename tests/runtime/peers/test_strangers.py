"""Who is not let in, and why: other secrets and configurations, garbage, floods; TLS."""

from __future__ import annotations

import struct
from pathlib import Path

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from riverbus import limits
from riverbus.messages.peer import Ask, RaftMessage
from riverbus.runtime.config.users import Tls
from riverbus.runtime.security.tls import WENT_AWAY, Certificates
from riverbus.wire.peers.frames import encode
from tests.runtime.certificates import Authority
from tests.runtime.peers.linked import Cluster, Stranger, hello_to

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]


async def test_another_secret_is_refused_and_both_say_so(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        cluster[2].secret = b"another"
        await cluster.start()
        await cluster.until(lambda: cluster.said("refused by a node the peer has a different cluster secret"))
        await cluster.until(lambda: cluster.said("refused a node the peer has a different cluster secret"))
        [visitor] = cluster[2].links.visitors.report()
        assert (visitor["node"], visitor["host"]) == (1, "127.0.0.1")
        assert visitor["reason"] == "the peer has a different cluster secret: all nodes must use the same secret"
        assert cluster[1].links.refused_members() == [
            "node 2: the peer has a different cluster secret: all nodes must use the same secret"
        ]
        assert cluster[2].links.refused_members() == [
            "node 1: the peer has a different cluster secret: all nodes must use the same secret"
        ]
        assert (
            "refused",
            "the peer has a different cluster secret: all nodes must use the same secret",
            False,
        ) in cluster[1].heard
        assert not cluster[1].is_bootstrapped
        (awaited,) = cluster[1].links.awaited()  # for /readyz
        assert awaited.startswith("the cluster is not founded: waiting for node 2 (")
        assert "a different cluster secret" in awaited
        (awaited,) = cluster[2].links.awaited()
        assert awaited.startswith("the cluster is not founded: waiting for node 1 (")


async def test_other_shards_members_and_addresses_are_refused_by_name(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3) as cluster:
        cluster[2].shards = 4
        cluster[3].members = (1, 3)
        await cluster.start()
        await cluster.until(lambda: cluster.said("node 1 has 8 shards, node 2 has 4"))
        await cluster.until(lambda: cluster.said("node 1 has 1, 2, 3, node 3 has 1, 3"))
        cluster[1].is_told(2, cluster[3].links.address)
        await cluster.until(lambda: cluster.said("node 2 was expected at this address, but node 3 answered"))
        cluster[1].is_told(2, cluster[1].links.address)
        await cluster.until(lambda: cluster.said("node id 1 is used twice, or a node's address leads back"))
        assert not any(event[-1] is True for event in cluster[1].heard), "none of these is fatal"


async def test_garbage_before_the_handshake_closes_the_connection_and_nothing_else(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        await cluster.found()
        node = cluster[2]
        for garbage in (
            b"GET / HTTP/1.1\r\n\r\n",
            encode(RaftMessage(0, b"x")),
            struct.pack("<IB", limits.HANDSHAKE_FRAME_BYTES_MAX + 1, 1),
            struct.pack("<IB", 2**31, 1),
            encode(hello_to(node, cluster[1].identity)) * 2,
        ):
            stranger = await Stranger.dial(node)
            stranger.writer.write(garbage)
            await stranger.read_to_end()
            await stranger.close()
        assert (node.up, cluster[1].up) == ([1], [2])
        assert ("down", 1) not in node.heard


async def test_a_handshake_that_takes_too_long_is_cut_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HANDSHAKE_DEADLINE_S", 0.1)
    async with Cluster(tmp_path, 1) as cluster:
        await cluster.start()
        stranger = await Stranger.dial(cluster[1])
        assert await stranger.read_to_end() == b""
        await stranger.close()
        assert cluster.said("no handshake within 0.1 s")


async def test_a_member_comes_in_while_strangers_hold_all_places(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "HANDSHAKES_MAX", 3)
    async with Cluster(tmp_path, 2) as cluster:
        await cluster.found()
        await cluster[1].stop()
        strangers = [await Stranger.dial(cluster[2]) for _ in range(4)]
        assert await strangers[0].read_to_end() == b"", "the oldest has made room for the newest"
        await cluster[1].start()
        await cluster.until(lambda: cluster[2].up == [1])
        for stranger in strangers:
            await stranger.close()


async def test_a_redis_client_at_the_peer_port_is_not_reported_as_a_bug(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3) as cluster:
        await cluster.found()
        stranger = await Stranger.dial(cluster[3])
        stranger.writer.write(b"*1\r\n$4\r\nPING\r\n")
        await cluster.until(lambda: cluster.said("check that only nodes use the peer port"))
        await stranger.close()
        assert not cluster.said("report this bug")


async def test_a_bad_frame_after_the_handshake_drops_that_link_only(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3) as cluster:
        await cluster.found()
        identity = cluster[1].identity
        await cluster[1].stop()
        stranger = await Stranger.dial(cluster[3])
        await stranger.shake_hands(hello_to(cluster[3], identity))
        stranger.writer.write(encode(Ask(1, b"a")) + b"\xff" * 100)
        await cluster.until(lambda: cluster.said("it sent a bad frame"))
        await stranger.close()
        assert cluster[3].up == [2]
        assert cluster[3].heard[-1] == ("down", 1)


async def test_messages_of_a_node_that_is_not_bootstrapped_drop_its_link(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3) as cluster:
        await cluster.start(1, 3)
        identity = cluster[1].identity
        await cluster[1].stop()
        stranger = await Stranger.dial(cluster[3])
        await stranger.shake_hands(hello_to(cluster[3], identity))
        stranger.writer.write(encode(RaftMessage(0, b"x")))
        await cluster.until(lambda: cluster.said("it sent messages before it was bootstrapped"))
        await stranger.close()
        assert cluster[3].messages == []


async def test_a_port_that_is_taken_is_an_error(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        await cluster.start(1)
        cluster.addresses[2] = cluster[1].links.address
        with pytest.raises(OSError, match=r"cannot listen on .*: Address already in use"):
            await cluster[2].start()


# --- TLS --------------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


def certificates_of(authority: Authority, certificate: tuple[Path, Path] | None = None) -> Certificates:
    """Of a node that trusts this authority. By default, it has a certificate of it as well."""
    cert, key = certificate or authority.issue("node")
    return Certificates("peer.tls", Tls(cert=cert, key=key, ca=authority.ca))


async def test_links_over_mutual_tls_need_the_certificate_and_the_secret(tmp_path: Path, authority: Authority) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        for node in cluster.nodes.values():
            node.certificates = certificates_of(authority)
        await cluster.found()
        stranger = await Stranger.dial(cluster[1])
        stranger.writer.write(b"GET / HTTP/1.1\r\n\r\n")
        await stranger.read_to_end()
        await stranger.close()
        large = RaftMessage(0, bytes(4 * limits.MIB))
        cluster[1].links.send(2, large)
        cluster[2].links.send(1, large)
        await cluster.until(lambda: cluster[1].messages == [(2, large)] and cluster[2].messages == [(1, large)])
        await cluster[1].stop()
        assert cluster[1].certificates is not None
        cluster[1].certificates.dialing = authority.client()  # no certificate of its own
        await cluster[1].start()
        await cluster.until(lambda: cluster.said("it presented no certificate, but peer.tls.ca requires one"))
        assert cluster[1].up == []
        await cluster[1].stop()
        cluster[1].certificates, cluster[1].secret = certificates_of(authority), b"another"
        await cluster[1].start()
        await cluster.until(lambda: cluster.said("refused by a node the peer has a different cluster secret"))


async def test_a_stranger_who_leaves_during_the_tls_handshake_went_away(tmp_path: Path, authority: Authority) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        cluster[1].certificates = certificates_of(authority)
        await cluster.start(1)
        stranger = await Stranger.dial(cluster[1])
        stranger.writer.write_eof()
        await cluster.until(lambda: cluster.said("no handshake"))
        assert [line["reason"] for line in cluster.logged.entries if line["event"] == "no handshake"] == [WENT_AWAY]
        await stranger.close()


@pytest.mark.parametrize(
    ("shown", "reason"),
    [
        ("expired", "certificate has expired"),
        ("servers", "certificate purpose"),  # unsuitable or unsupported, by OpenSSL's version
        ("other", "unable to get local issuer certificate"),
    ],
)
async def test_who_refuses_a_nodes_certificate_says_why_and_takes_a_new_one(
    tmp_path: Path, authority: Authority, shown: str, reason: str
) -> None:
    """With TLS 1.3, the node that dials learns only that the connection was closed."""
    if shown == "other":
        certificate = Authority(tmp_path / "other", "other").issue("node")
    elif shown == "servers":
        certificate = authority.issue(shown, usages=[ExtendedKeyUsageOID.SERVER_AUTH])
    else:
        certificate = authority.issue(shown, -1 if shown == "expired" else 2)
    async with Cluster(tmp_path, 2) as cluster:
        cluster[1].certificates = certificates_of(authority, certificate)
        cluster[2].certificates = certificates_of(authority)
        await cluster.start()
        await cluster.until(lambda: cluster.said("no handshake its certificate is refused"))
        [visitor] = cluster[2].links.visitors.report()
        assert reason in str(visitor["reason"])
        assert reason in cluster[2].links.awaited()[0]
        assert cluster[2].links.refused_certificates()[0].startswith("127.0.0.1: ")
        await cluster.until(lambda: cluster.said("if it refuses this node's certificate, its log says why"))
        cluster[1].certificates.dialing = certificates_of(authority).dialing
        await cluster.until(lambda: cluster[1].up == [2])


@pytest.mark.parametrize(("with_tls", "without"), [(1, 2), (2, 1)])
async def test_tls_on_one_side_only_is_named_by_both(tmp_path, authority, with_tls, without):
    async with Cluster(tmp_path, 2) as cluster:
        cluster[with_tls].certificates = certificates_of(authority)
        await cluster.start()
        await cluster.until(lambda: any("peer.tls" in text for text in cluster[without].links.troubles()))
        if with_tls == 1:  # the lower one dials, so that it learns of the trouble, too
            await cluster.until(lambda: cluster.said("cannot reach node"))
            assert any("TLS" in text for text in cluster[with_tls].links.troubles())


async def test_a_node_out_of_reach_is_named_with_its_address(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 2) as cluster:
        await cluster.start(1)
        await cluster.until(lambda: cluster.said("cannot reach node"))
        [trouble] = cluster[1].links.troubles()
        assert trouble == "node 2: cannot reach node at 127.0.0.1:1: Connection refused"
