"""Runs Autobahn's cases against the crate's WebSocket framing: `python -m tests.autobahn PATH_OF_WSTEST`.

The suite needs a server that echoes each message. This one has the node's HTTP reader, handshake and frames.
It exits with 1 if a case fails.
"""

from __future__ import annotations

import asyncio
import json
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from riverbus import limits
from riverbus._native import Answer, WebSocketReader, data_frame
from riverbus.runtime.pusher import handshake
from riverbus.wire.pusher.deflate import Deflater, inflated
from tests.kit.http import Client

# 9.x measures speed, and only its smallest messages are sent.
CASES = [*(f"{section}.*" for section in (1, 2, 3, 4, 5, 6, 7, 10)), "9.1.1", "9.1.2", "9.2.1", "9.2.2", "9.7.1"]
# Compression, with short messages and with fragments. 13.3 and 13.5 ask for a small window, which nodes decline.
CASES += ["12.1.3", "12.1.11", "12.2.3", *(f"13.{offer}.3" for offer in (1, 2, 4, 6, 7))]
PASSED = ("OK", "NON-STRICT", "INFORMATIONAL")
RUN_S = 600


async def echo(stream: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        client = Client()
        client.send(await stream.readuntil(b"\r\n\r\n"))
        (request,) = client.shown
        assert handshake.refusal(request) is None
        extension = handshake.compression(request)
        assert isinstance(extension, str)
        writer.write(handshake.acceptance(request, extension))
        reader = WebSocketReader(limits.MIB, limits.WEB_PIECE_BYTES, bool(extension))
        text_frame = Deflater(asyncio.get_running_loop().call_soon).frame if extension else data_frame
        while not reader.is_over and (data := await stream.read(64 * limits.KIB)):
            items = reader.receive_data(data)
            while reader.has_more:
                items += reader.receive_data(b"")
            writer.write(b"".join(reply_to(item, text_frame) for item in inflated(items, reader)))
    finally:
        writer.close()


def reply_to(item: str | bytes | Answer, text_frame: Callable[[bytes], bytes]) -> bytes:
    if isinstance(item, Answer):
        return item.frames
    return text_frame(item.encode()) if isinstance(item, str) else data_frame(item, is_text=False)


async def run_suite(wstest: str, folder: Path) -> None:
    async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
        url = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        spec = {"outdir": str(folder), "servers": [{"agent": "riverbus", "url": url}], "cases": CASES}
        (path := folder / "spec.json").write_text(json.dumps(spec))
        suite = await asyncio.create_subprocess_exec(
            wstest, "--mode", "fuzzingclient", "--spec", path, stdout=asyncio.subprocess.DEVNULL
        )
        try:
            await asyncio.wait_for(suite.wait(), RUN_S)
        except TimeoutError:
            suite.kill()
            raise


def main(wstest: str) -> int:
    folder = Path(tempfile.mkdtemp(prefix="autobahn-"))
    asyncio.run(run_suite(wstest, folder))
    cases = json.loads((folder / "index.json").read_text())["riverbus"]
    for name, case in cases.items():
        if (case["behavior"], case["behaviorClose"]) != ("OK", "OK"):
            print(f"{name}: {case['behavior']}, and its close {case['behaviorClose']}")
    print(dict(Counter(case["behavior"] for case in cases.values())), f"The report is {folder / 'index.html'}")
    return any(case[verdict] not in PASSED for case in cases.values() for verdict in ("behavior", "behaviorClose"))


if __name__ == "__main__":
    sys.exit(int(main(sys.argv[1])))
