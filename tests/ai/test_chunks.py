"""The message that a backend stores is the one that the AI SDK makes of the same chunks."""

import json
import subprocess

import pytest

from riverbus.contrib.ai.chunks import MessageBuilder
from tests.kit.js import MODULES

READER = """
import { readUIMessageStream } from "ai";
const stream = new ReadableStream({
  start(controller) {
    for (const chunk of JSON.parse(process.argv[1])) controller.enqueue(chunk);
    controller.close();
  },
});
let last;
for await (last of readUIMessageStream({ stream, terminateOnError: true }));
console.log(JSON.stringify(last));
"""


def call(name, **more):
    return {"type": "tool-input-available", "toolCallId": name, "toolName": name, "input": {"n": None}, **more}


CHUNKS = [
    {"type": "start", "messageId": "m", "messageMetadata": {"usage": {"in": 1}}},
    {"type": "start-step"},
    {"type": "reasoning-start", "id": "0"},
    {"type": "text-start", "id": "0"},
    {"type": "reasoning-delta", "id": "0", "delta": "Hm"},
    {"type": "text-delta", "id": "0", "delta": "Hel"},
    {"type": "text-delta", "id": "0", "delta": "lo"},
    {"type": "reasoning-end", "id": "0", "providerMetadata": {"p": {"signature": "s"}}},
    {"type": "tool-input-start", "toolCallId": "a", "toolName": "a"},
    {"type": "tool-input-delta", "toolCallId": "a", "inputTextDelta": "{"},
    call("a", providerMetadata={"p": {"id": 1}}),
    {"type": "tool-output-available", "toolCallId": "a", "output": 1, "preliminary": True},
    {"type": "tool-output-available", "toolCallId": "a", "output": 2},
    call("b", dynamic=True),
    {"type": "tool-output-error", "toolCallId": "b", "errorText": "no", "dynamic": True},
    call("c"),
    {"type": "tool-approval-request", "toolCallId": "c", "approvalId": "p"},
    {"type": "tool-output-denied", "toolCallId": "c"},
    {"type": "source-url", "sourceId": "s", "url": "/source"},
    {"type": "file", "mediaType": "text/plain", "url": "data:,a"},
    {"type": "data-progress", "id": "d", "data": 1},
    {"type": "data-progress", "id": "d", "data": 2},
    {"type": "data-toast", "data": 3, "transient": True},
    {"type": "finish", "messageMetadata": {"usage": {"out": 2}}},
]


@pytest.mark.needs("node", MODULES / "ai")
def test_the_message_is_that_of_the_ai_sdk():
    command = ["node", "--input-type=module", "--eval", READER, json.dumps(CHUNKS)]
    expected = json.loads(subprocess.check_output(command, cwd=MODULES.parent))
    builder = MessageBuilder({"id": "m", "role": "assistant", "parts": []})
    for chunk in CHUNKS:
        builder.add(chunk)
    assert builder.message == expected
