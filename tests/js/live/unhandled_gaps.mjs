// `resumable` throws a gap that no handler receives.
import assert from "node:assert/strict";
import { test } from "node:test";
import Pusher from "pusher-js";
import { resumable, withHistory } from "riverbus";

/** Returns a subscribed channel of a Pusher whose socket is in the test, and a function that reports a gap to it. */
function subscribed(t, history) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const pusher = new Pusher("key", { cluster: "none", enabledTransports: [] });
  pusher.disconnect();
  const socket = { onmessage: ({ data }) => pusher.connection.emit("message", JSON.parse(data)) };
  pusher.connection.connection = { transport: { socket } };
  const channel = resumable(pusher).subscribe("c");
  if (history) withHistory(channel, history);
  const receive = (event, data) => socket.onmessage({ data: JSON.stringify({ event, channel: "c", id: "5-0", data }) });
  receive("pusher_internal:subscription_succeeded", {});
  const reportGap = () => {
    receive("pusher:gap", { after: "1-0", until: "5-0" });
    t.mock.timers.tick(1);
  };
  return { pusher, channel, reportGap };
}

test("a gap without a handler is an uncaught error", (t) => {
  assert.throws(subscribed(t).reportGap, { name: "HistoryLost", channel: "c", after: "1-0", until: "5-0" });
});

for (const owner of ["channel", "pusher"]) {
  test(`a handler on the ${owner} receives the gap instead`, (t) => {
    const page = subscribed(t);
    const gaps = [];
    page[owner].bind("pusher:gap", (gap) => gaps.push(gap));
    page.reportGap();
    assert.deepEqual(gaps, [{ after: "1-0", until: "5-0" }]);
  });
}

test("events from before the oldest one that was asked for are no loss", (t) => {
  assert.doesNotThrow(subscribed(t, { since: "0" }).reportGap);
});
