// `resumable` throws a gap that no handler receives.
import assert from "node:assert/strict";
import { test } from "node:test";
import Echo from "laravel-echo";
import Pusher from "pusher-js";
import { resumable, withHistory } from "riverbus";

const GAP = { after: "1-0", until: "5-0" };
const USER = "#server-to-user-ann";

/** Returns a signed-in page with the channel "c", whose socket is in the test, and a function that reports a gap to it. */
async function subscribed(t, history) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const pusher = new Pusher("key", { cluster: "none", enabledTransports: [] });
  pusher.disconnect();
  const socket = { onmessage: ({ data }) => pusher.connection.emit("message", JSON.parse(data)) };
  pusher.connection.connection = { transport: { socket }, send_event() {} };
  const channel = resumable(pusher).subscribe("c");
  const echo = new Echo({ broadcaster: "pusher", client: pusher, withoutInterceptors: true }).channel("c");
  if (history) withHistory(channel, history);
  const receive = (event, name, data) => socket.onmessage({ data: JSON.stringify({ event, channel: name, id: name && "5-0", data }) });
  pusher.signin();
  receive("pusher:signin_success", undefined, { user_data: '{"id": "ann"}' });
  pusher.user.serverToUserChannel.subscribe();
  await Promise.resolve();
  for (const name of ["c", USER]) receive("pusher_internal:subscription_succeeded", name, {});
  const reportGap = (name = "c") => {
    receive("pusher:gap", name, GAP);
    t.mock.timers.tick(1);
  };
  return { pusher, channel, user: pusher.user, echo, reportGap };
}

const bind = (owner) => (page, handler) => page[owner].bind("pusher:gap", handler);
const bindGlobal = (owner) => (page, handler) => page[owner].bind_global((_, data) => handler(data));

// Each way to bind a handler, and the channels whose gaps it receives.
const WAYS = {
  "no handler": [() => {}, []],
  "channel.bind": [bind("channel"), ["c"]],
  "channel.bind_global": [bindGlobal("channel"), ["c"]],
  "pusher.bind": [bind("pusher"), ["c", USER]],
  "pusher.bind_global": [bindGlobal("pusher"), ["c", USER]],
  "user.bind": [bind("user"), [USER]],
  "user.bind_global": [bindGlobal("user"), [USER]],
  "a handler that was unbound": [(page, handler) => bind("channel")(page, handler).unbind("pusher:gap", handler), []],
  "Echo's listen": [({ echo }, handler) => echo.listen(".pusher:gap", handler), ["c"]],
  "Echo's listen without the dot": [({ echo }, handler) => echo.listen("pusher:gap", handler), []],
  "Echo's listenToAll": [({ echo }, handler) => echo.listenToAll(handler), []],
  "Echo's listenToAll and listen": [({ echo }, handler) => echo.listenToAll(handler).listen(".pusher:gap", handler), ["c"]],
  "Echo's listenForWhisper": [({ echo }, handler) => echo.listenForWhisper("pusher:gap", handler), []],
};

for (const [way, [listen, handled]] of Object.entries(WAYS)) {
  test(`with ${way}, a gap is either received or thrown`, async (t) => {
    const page = await subscribed(t);
    const gaps = [];
    listen(page, (gap) => gaps.push(gap));
    for (const channel of ["c", USER]) {
      if (handled.includes(channel)) page.reportGap(channel);
      else assert.throws(() => page.reportGap(channel), { name: "HistoryLost", channel, ...GAP });
      assert.deepEqual(gaps.splice(0), handled.includes(channel) ? [GAP] : []);
      t.mock.timers.reset(); // a timer that has thrown would run again
      t.mock.timers.enable({ apis: ["setTimeout"] });
    }
  });
}

test("events from before the oldest one that was asked for are no loss", async (t) => {
  assert.doesNotThrow((await subscribed(t, { since: "0" })).reportGap);
});
