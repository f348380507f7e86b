// Views that share an event stream load again whenever a node could no longer detect a rollback for them.
import assert from "node:assert/strict";
import { test } from "node:test";
import { live } from "riverbus";
import { until } from "./until.mjs";

let stream; // the newest EventSource
const send = (frame) => stream.onmessage({ data: JSON.stringify(frame), lastEventId: "7-0" });

globalThis.EventSource = function () {
  queueMicrotask(() => send({ event: "riverbus:subscribed" }));
  return (stream = { close() {} });
};

async function open(t) {
  const pages = ["a", "b"].map((channel) => {
    const page = { loads: 0 };
    const options = { load: () => page.loads++, onStatus: (status) => Object.assign(page, status), spreadMs: 0, intervalMs: 0 };
    page.view = live({ url: "http://bus.invalid/sse/key" }, channel, options);
    t.after(() => page.view.close());
    return page;
  });
  await until(() => pages.every((page) => page.isCurrent));
  return pages;
}

test("a gap in one channel reloads the views of the others", async (t) => {
  const [, other] = await open(t);
  send({ event: "pusher:gap", channel: "a" });
  await until(() => other.isCurrent);
  assert.equal(other.loads, 2);
});

test("a view that closes during an outage reloads the others", async (t) => {
  const [closing, other] = await open(t);
  stream.onerror();
  await until(() => !other.isCurrent);
  closing.view.close();
  await until(() => other.isCurrent);
  assert.equal(other.loads, 2);
});
