"""A stand-in for OpenAI's APIs, on loopback. It plays one script, or an HTTP status, for each request."""

import json
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.kit.deadlines import deadline

SILENCE = object()  # lasts until the client disconnects
CUT = object()  # the connection ends
FAILURE = {"error": {"message": "secret overload"}}


def chunk(delta, finish=None):
    choices = [{"index": 0, "delta": delta, "finish_reason": finish}]
    return {"id": "c", "object": "chat.completion.chunk", "created": 1, "model": "m", "choices": choices}


def text(words):
    return chunk({"content": words})


END = chunk({}, "stop")
_WEATHER = {"name": "weather", "arguments": '{"city":"Oslo"}'}
CALL = chunk({"tool_calls": [{"index": 0, "id": "call", "type": "function", "function": _WEATHER}]}, "tool_calls")


def paying(*amounts):
    functions = [{"name": "pay", "arguments": json.dumps({"euros": euros})} for euros in amounts]
    calls = [{"index": n, "id": f"c{n}", "type": "function", "function": it} for n, it in enumerate(functions)]
    return [chunk({"tool_calls": calls}, "tool_calls")]


# The events of the Responses API, in which the provider can run a tool of an MCP server.
_RESPONSE = {"id": "r", "object": "response", "created_at": 1, "model": "m", "output": []}
CREATED = {"type": "response.created", "response": _RESPONSE | {"status": "in_progress"}}
COMPLETED = {"type": "response.completed", "response": _RESPONSE | {"status": "completed"}}
_MAIL = {"type": "mcp_call", "id": "mail", "server_label": "mail", "name": "send", "arguments": ""}
MAILING = [
    {"type": "response.output_item.added", "output_index": 0, "item": _MAIL},
    {"type": "response.mcp_call_arguments.delta", "output_index": 0, "item_id": "mail", "delta": "{}"},
    {"type": "response.mcp_call_arguments.done", "output_index": 0, "item_id": "mail", "arguments": "{}"},
    {"type": "response.output_item.done", "output_index": 0, "item": _MAIL | {"arguments": "{}", "output": "sent"}},
]
_PAYMENT = {"type": "function_call", "id": "f", "call_id": "c0", "name": "pay", "arguments": '{"euros":5}'}
PAYING = [{"type": f"response.output_item.{it}", "output_index": 1, "item": _PAYMENT} for it in ("added", "done")]


def response_text(words):
    return {"type": "response.output_text.delta", "item_id": "t", "output_index": 2, "content_index": 0, "delta": words}


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.server.requests.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.close_connection = True
        with suppress(ConnectionError):
            script = self.server.scripts.pop(0)
            if isinstance(script, int):
                self._refuse(script)
            else:
                self._play(script)

    def _refuse(self, status):
        self.send_response_only(status)
        self.send_header("Retry-After-Ms", "1")
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(json.dumps(FAILURE).encode())

    def _play(self, script):
        self.send_response_only(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Transfer-Encoding", "chunked")
        self.send_header("Connection", "close")
        self.end_headers()
        for step in script:
            if step is CUT:
                return
            if step is SILENCE:
                self.connection.settimeout(deadline(10))
                with suppress(ConnectionError):
                    self.connection.recv(1)
                self.server.disconnected.set()
                return
            if callable(step):
                step()
                continue
            self._send(f"data: {json.dumps(step)}\n\n".encode())
        self._send(b"data: [DONE]\n\n")
        self._send(b"")

    def _send(self, data):
        self.wfile.write(b"%x\r\n%b\r\n" % (len(data), data))


@contextmanager
def serving(*scripts):
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.scripts, server.requests = list(scripts), []
        server.disconnected = threading.Event()
        server.url = f"http://127.0.0.1:{server.server_port}/v1"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()
