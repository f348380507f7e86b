"""The frames of a link between a gateway and its home."""

from __future__ import annotations

import asyncio
import socket

import msgspec
import pytest

from riverbus import limits
from riverbus.runtime.feeds.link import NO_RECORDS, Frames, Link, framed


@pytest.mark.parametrize("size", [1, 2, 3, 5, 7, 1000])
def test_frames_are_found_however_the_bytes_are_cut(size: int) -> None:
    sent = [b"a", b"", b"b" * 300, b"", b"cd"]
    data, frames = b"".join(map(framed, sent)), Frames()
    assert [frame for at in range(0, len(data), size) for frame in frames.split(data[at : at + size])] == sent


async def linked(
    end: socket.socket, received: bytes = b"", on_writable=lambda: None
) -> tuple[Link, asyncio.Queue[bytes | str]]:
    """The queue gets the frames, and the reason of the end."""
    _, link = await asyncio.get_running_loop().connect_accepted_socket(Link, end)
    heard = asyncio.Queue()
    link.open(lambda frame: frame is NO_RECORDS or heard.put_nowait(frame), heard.put_nowait, on_writable)
    link.data_received(received)
    return link, heard


@pytest.mark.uvloop
async def test_a_link_goes_on_behind_a_handshake_and_tells_of_its_backlog_and_its_end() -> None:
    ends = socket.socketpair()
    is_writable, large = asyncio.Event(), bytes(2 << 20)
    near, near_heard = await linked(ends[0], on_writable=is_writable.set)
    _, heard = await linked(ends[1], framed(b"early"))
    near.send(large)
    await is_writable.wait()
    assert [await heard.get(), await heard.get()] == [b"early", large]
    assert near.backlog_bytes() == 0
    near.send(b"why")
    near.close("enough")
    near.send(b"too late")
    assert [await heard.get(), await heard.get()] == [b"why", "the other end has closed the link"]
    assert await near_heard.get() == "enough"


async def test_each_part_of_a_frame_that_arrives_slowly_is_a_sign_of_life() -> None:
    link, heard, data = Link(), [], framed(b"0123456789")
    link.open(heard.append, print, print)
    for part in (data[:6], data[6:10], data[10:]):
        link.data_received(part)
    assert heard == [msgspec.msgpack.encode([])] * 2 + [b"0123456789"]


async def test_a_frame_that_is_too_large_ends_the_link_before_it_has_arrived() -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        _, heard = await linked(ours, (limits.FEED_FRAME_BYTES_MAX + 1).to_bytes(4, "big") + framed(b"a"))
        assert "at most" in await heard.get()
