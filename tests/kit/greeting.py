"""Opens a WebSocket as a browser does, and reads the first message. As a program: `greeting.py URL ORIGIN`.

It uses the asyncio client of `websockets`. The threaded one shares a TLS socket between two threads, and can lose its
request if the session tickets of TLS 1.3 arrive while it writes. That happens with other servers too.
"""

import asyncio
import sys

from websockets.asyncio.client import connect


def greeting(url, timeout_s, **options):
    """Returns the first message at a URL. The options are those of `connect`."""

    async def receive():
        async with connect(url, proxy=None, **options) as socket:
            return await asyncio.wait_for(socket.recv(), timeout_s)

    return asyncio.run(receive())


if __name__ == "__main__":
    print(greeting(sys.argv[1], timeout_s=30, origin=sys.argv[2]))
