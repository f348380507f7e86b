"""Many sockets are written in one call, by more than one thread."""

from __future__ import annotations

import socket

from riverbus._native import send_each

MIB = 2**20


def test_each_socket_gets_its_own_bytes_and_those_that_did_not_take_all_are_named() -> None:
    pairs = [socket.socketpair() for _ in range(200)]
    data = [b"%d" % number * 10 for number in range(len(pairs))]
    full, broken = 7, 150
    data[full] = bytes(16 * MIB)
    pairs[broken][1].close()
    partly = dict(send_each([ours.fileno() for ours, _ in pairs], data))
    assert list(partly) == [full, broken]
    assert 0 < partly[full] < 16 * MIB
    assert partly[broken] == -1
    assert send_each([pairs[full][0].fileno()], [b"more"]) == [(0, 0)]
    for number, (ours, theirs) in enumerate(pairs):
        if number not in partly:
            assert theirs.recv(MIB) == data[number]
        ours.close()
        theirs.close()
    assert send_each([], []) == []


def test_few_sockets_with_much_to_write_get_their_own_bytes() -> None:
    pairs = [socket.socketpair() for _ in range(7)]
    for turn in range(100):
        data = [bytes([turn, number]) * (20_000 + turn) for number in range(len(pairs))]
        assert send_each([ours.fileno() for ours, _ in pairs], data) == []
        assert [theirs.recv(MIB) for _, theirs in pairs] == data
    for ours, theirs in pairs:
        ours.close()
        theirs.close()
