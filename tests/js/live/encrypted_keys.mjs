// The key of an encrypted channel changes. The arguments are a node's HTTP port, and the app's secret.
import assert from "node:assert/strict";
import { test } from "node:test";
import Backend from "pusher";
import Pusher from "pusher-js";
import Pusher4 from "pusher-js4";
import { lastEventId, live, resumable } from "riverbus";
import { until } from "./until.mjs";

const [port, secret] = process.argv.slice(2);
const host = "127.0.0.1";
const backendWith = (letter) =>
  new Backend({ appId: "1", key: "app-key", secret, host, port, encryptionMasterKeyBase64: btoa(letter.repeat(32)) });
const [older, newer] = ["a", "b"].map(backendWith);
let names = 0;

/** Returns a subscribed page. Its auth requests wait for `gate`, fail with its result, and use the key of `backend`. */
async function open(t, Client = Pusher) {
  const page = { name: `private-encrypted-${++names}`, backend: older, gate: undefined, requests: 0, frames: 0, heard: [] };
  const authorize = async (socketId, done) => {
    page.requests++;
    const error = await page.gate;
    done(error, page.backend.authorizeChannel(socketId, page.name));
  };
  const address = { cluster: "-", wsHost: host, wsPort: port, forceTLS: false, enabledTransports: ["ws"], disableStats: true };
  page.pusher = resumable(new Client("app-key", { ...address, authorizer: () => ({ authorize }) }));
  t.after(() => page.pusher.disconnect());
  page.channel = page.pusher.subscribe(page.name);
  page.channel.bind("say", ({ text }) => page.heard.push(text));
  page.channel.bind("pusher:gap", (gap) => page.heard.push((page.gap = gap).reason));
  await until(() => page.channel.subscribed);
  const { socket } = page.pusher.connection.connection.transport;
  const receive = socket.onmessage;
  socket.onmessage = (message) => {
    page.frames += message.data.includes("ciphertext");
    receive(message);
  };
  page.say = async (backend, ...texts) => {
    for (const text of texts) await backend.trigger(page.name, "say", { text });
  };
  page.hears = async (last) => {
    await until(() => page.heard.includes(last));
    return page.heard;
  };
  return page;
}

for (const Client of [Pusher, Pusher4]) {
  test(`pusher-js ${Client.VERSION} gets a gap for events whose key was replaced while it was offline`, async (t) => {
    const page = await open(t, Client);
    await page.say(older, "first");
    await page.hears("first");
    const after = lastEventId(page.channel);
    page.pusher.disconnect();
    await page.say(older, "lost");
    page.backend = newer;
    await page.say(newer, "second", "third");
    page.pusher.connect();
    assert.deepEqual(await page.hears("third"), ["first", "undecryptable", "second", "third"]);
    assert.equal(page.gap.after, after);
  });

  test(`pusher-js ${Client.VERSION} gets events in order while it fetches a new key`, async (t) => {
    const page = await open(t, Client);
    const { promise, resolve } = Promise.withResolvers();
    Object.assign(page, { backend: newer, gate: promise });
    const ids = new Set([lastEventId(page.channel)]);
    page.channel.bind("say", () => ids.add(lastEventId(page.channel)));
    await page.say(newer, "a", "b", "c");
    await until(() => page.frames === 3);
    assert(ids.has(lastEventId(page.channel)));
    resolve();
    assert.deepEqual([await page.hears("c"), page.requests, ids.size], [["a", "b", "c"], 2, 4]);
  });
}

test("many undecryptable events cost two requests and two gaps", async (t) => {
  const page = await open(t);
  const { promise, resolve } = Promise.withResolvers();
  page.gate = promise;
  await page.say(newer, ...Array(30).fill("lost"));
  await page.say(older, "last");
  await until(() => page.frames === 31);
  resolve();
  assert.deepEqual([await page.hears("last"), page.requests], [["undecryptable", "undecryptable", "last"], 3]);
});

test("an event that waits for its key when the connection is lost arrives once", async (t) => {
  const page = await open(t);
  const { promise, resolve } = Promise.withResolvers();
  Object.assign(page, { backend: newer, gate: promise });
  await page.say(newer, "a");
  await until(() => page.requests === 2);
  page.pusher.disconnect();
  page.gate = undefined;
  page.pusher.connect();
  await page.hears("a");
  resolve();
  await page.say(newer, "b");
  assert.deepEqual(await page.hears("b"), ["a", "b"]);
});

test("a failed request for the key is a gap", async (t) => {
  const page = await open(t);
  Object.assign(page, { backend: newer, gate: new Error("the backend is down") });
  await page.say(newer, "lost");
  await page.hears("undecryptable");
  page.gate = undefined;
  await page.say(newer, "next");
  assert.deepEqual(await page.hears("next"), ["undecryptable", "next"]);
});

test("a view counts as a handler of the gap, and loads again", async (t) => {
  const page = await open(t);
  page.channel.unbind("pusher:gap");
  const before = lastEventId(page.channel);
  let loads = 0;
  t.after(live(page.pusher, page.name, { load: () => loads++, spreadMs: 0, intervalMs: 0 }).close);
  await until(() => loads === 1);
  await page.say(newer, "lost");
  await until(() => lastEventId(page.channel) !== before && loads > 1);
});
