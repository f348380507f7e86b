// Two Centrifugo servers with the Redis engine. The backend publishes at the first, and browsers are at the second.
import assert from "node:assert/strict";
import { Centrifuge } from "centrifuge";
import websocket from "ws";
import { given, run, until } from "./scenario.mjs";

const [first, second] = given.centrifugo;
const channel = "news";

async function api(method, parameters) {
  const request = { method: "POST", body: JSON.stringify({ channel, ...parameters }) };
  const { error, result } = await (await fetch(`http://127.0.0.1:${first}/api/${method}`, request)).json();
  assert.ifError(error);
  return result;
}

async function connect() {
  const client = new Centrifuge(`ws://127.0.0.1:${second}/connection/websocket`, { websocket, maxReconnectDelay: 1000 });
  const browser = { client, numbers: [] };
  const subscription = client.newSubscription(channel, { maxResubscribeDelay: 1000 });
  client.on("connected", (event) => (browser.id = event.client));
  subscription.on("publication", ({ data }) => browser.numbers.push(data.number)).subscribe();
  client.connect();
  await until(() => subscription.state === "subscribed");
  return browser;
}

const history = async () => (await api("history", { limit: -1 })).publications.map(({ data }) => data.number);
const isPresent = async ({ id }) => id in (await api("presence")).presence;

await until(() => api("presence"));
const [online, offline] = [await connect(), await connect()];
offline.client.disconnect();
let filler = 0;

await run({
  write: (number) => api("publish", { data: { number }, idempotency_key: `key-${number}` }),
  async read() {
    offline.client.connect();
    await api("publish", { data: { number: --filler } }); // a server notices a gap by the next publication
    return { history: await history(), live: online.numbers, recovered: offline.numbers };
  },
  async check([number]) {
    await api("publish", { data: { number }, idempotency_key: `key-${number}` });
    const stored = await history();
    assert.equal(new Set(stored).size, stored.length);
    assert.deepEqual(online.numbers, stored.slice(0, online.numbers.length));
    assert.deepEqual([await isPresent(online), await isPresent(offline)], [true, true]);
    offline.client.disconnect();
    await until(async () => !(await isPresent(offline)));
    assert.deepEqual([await isPresent(online), await isPresent(offline)], [true, false]);
  },
});
