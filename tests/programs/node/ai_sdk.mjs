// The transport of Durable Streams for Vercel's AI SDK. A mock model says numbers, and a page shows the answer.
// The transport reports no single append, so a number counts as acknowledged once the page shows it.
import assert from "node:assert/strict";
import { createDurableChatTransport, toDurableStreamResponse } from "@durable-streams/aisdk-transport";
import { readUIMessageStream, streamText } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import { run, until } from "./scenario.mjs";
import { countingAttempts, readUrl, writeHeaders, writeUrl } from "./streams.mjs";

const attempts = countingAttempts((chunk) => Number(chunk.delta));
let speech, writing;
const parts = new ReadableStream({ start: (controller) => (speech = controller) });
const model = new MockLanguageModelV3({ doStream: { stream: parts } });

// The application's two routes: one starts an answer, and the other tells a reloaded page where it is.
function backend(_, { method }) {
  if (method === "GET") return Response.json({ streamUrl: readUrl });
  return toDurableStreamResponse({
    source: streamText({ model, prompt: "Count." }).toUIMessageStream(),
    stream: { writeUrl, readUrl, headers: writeHeaders },
    waitUntil: (task) => (writing = task),
  });
}

const transport = createDurableChatTransport({ api: "/api/chat", fetchClient: backend });

async function show(chunks, page = {}) {
  for await (const message of readUIMessageStream({ stream: await chunks, terminateOnError: true })) {
    const part = message.parts.find(({ type }) => type === "text");
    page.numbers = part?.text.match(/\d+/g)?.map(Number) ?? [];
    page.state = part?.state;
  }
  return page;
}

const live = { numbers: [] };
const showing = show(transport.sendMessages({ trigger: "submit-message", chatId: "chat", messages: [] }), live);
speech.enqueue({ type: "text-start", id: "answer" });
await until(() => live.state === "streaming");

await run({
  async write(number) {
    speech.enqueue({ type: "text-delta", id: "answer", delta: ` ${number}` });
    await until(() => live.numbers.includes(number));
    assert.ok(live.numbers.includes(number));
  },
  read: () => ({ live: live.numbers }),
  async check() {
    speech.enqueue({ type: "text-end", id: "answer" });
    speech.enqueue({ type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } });
    speech.close();
    await Promise.all([writing, showing]);
    assert.equal(live.state, "done");
    assert.deepEqual(await show(transport.reconnectToStream({ chatId: "chat" })), live);
    console.log(`attempts ${JSON.stringify(attempts)}`);
  },
});
