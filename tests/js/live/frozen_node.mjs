// Every client of the package leaves a frozen node, and misses nothing. It prints the seconds that each has needed.
// The arguments are the HTTP port and process id of the node to freeze, another node's HTTP port, and the app's secret.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import Echo from "laravel-echo";
import Backend from "pusher";
import Pusher8 from "pusher-js";
import Pusher4 from "pusher-js4";
import Pusher7 from "pusher-js7";
import { createStream, live, readStream, resumable, writeStream } from "riverbus";
import { createToken } from "riverbus/server";
import { until } from "./until.mjs";

const [frozenPort, frozenPid, healthyPort, secret] = process.argv.slice(2);
const IDLE_MS = 5500; // longer than any client waits for a node that sends no keepalives
const host = "127.0.0.1";
const backend = new Backend({ appId: "1", key: "app-key", secret, host, port: healthyPort });
const token = createToken(secret, { read: ["*"] });
const streamAt = (port, name) => `http://${host}:${port}/streams/app-key/${name}`;
const clients = [];
let frozenAt = 0;
let published = 0;

/** Adds a client behind a balancer without checks, which after the freeze chooses the frozen node `misses` more times. */
async function add(name, misses, start) {
  const client = { name: `${name}, ${misses} more at the frozen node`, got: [] };
  const server = createServer((near) => {
    const far = connect(frozenAt && misses-- <= 0 ? healthyPort : frozenPort, host);
    for (const socket of [near, far]) socket.on("error", () => {}).setNoDelay();
    near.pipe(far).pipe(near);
  });
  await once(server.listen(0, host), "listening");
  clients.push(client);
  await start(server.address().port, (number) => {
    client.got.push(number);
    if (number === 2) client.seconds = (performance.now() - frozenAt) / 1000;
  });
}

const optionsAt = (wsPort) => ({ cluster: "-", wsHost: host, wsPort, forceTLS: false, enabledTransports: ["ws"], disableStats: true });

function subscribe(pusher, hear) {
  const channel = resumable(pusher).subscribe("news").bind("number", ({ number }) => hear(number));
  return until(() => channel.subscribed);
}

/** Shows the newest number, which it loads after each event and after a connection that could not resume. */
function view(source, hear) {
  let shown = 0;
  return new Promise((resolve) => {
    const show = (number) => (number > shown ? hear((shown = number)) : resolve());
    live(source, "news", { load: () => published, show, intervalMs: 0, spreadMs: 0 });
  });
}

async function read(url, options, hear) {
  for await (const number of readStream(url, { token, ...options })) hear(number);
}

/** A `fetch` that cannot stream, as in React Native. */
const withoutBodies = async (url, init) => Object.defineProperty(await fetch(url, init), "body", { value: undefined });

async function publish(number) {
  published = number;
  const headers = { Authorization: `Bearer ${secret}`, "Content-Type": "application/json" };
  await until(() => backend.trigger("news", "number", { number }).catch(() => false));
  assert((await fetch(streamAt(healthyPort, "numbers"), { method: "POST", headers, body: `[${number}]` })).ok);
}

/** Requests with `keepalive=1` hear from an idle node, and other requests do not. */
async function checkKeepalives() {
  const stream = `${streamAt(healthyPort, "numbers")}?token=${token}&offset=now`;
  const events = `http://${host}:${healthyPort}/sse/app-key/news`;
  const heard = [];
  const listen = (query) => [
    once(new EventSource(`${events}?${query}`), "pusher:pong"),
    new Promise((resolve) => {
      new EventSource(`${events}?envelope=1&${query}`).onmessage = ({ data }) => data.includes("pusher:pong") && resolve();
    }),
    once(new EventSource(`${stream}&live=sse&${query}`), "pusher:pong"),
    fetch(`${stream}&live=long-poll&${query}`).then(({ status }) => assert.equal(status, 204)),
  ];
  listen("keepalive=0").forEach((each, at) => each.then(() => heard.push(at), () => {}));
  await Promise.all(listen("keepalive=1"));
  assert.deepEqual(heard, []);
  assert.equal((await fetch(`${events}?keepalive=yes`)).status, 400);
}

await createStream(streamAt(healthyPort, "numbers"), { secret });
for (const misses of [0, 2]) {
  for (const [version, Pusher] of Object.entries({ 4: Pusher4, 7: Pusher7, 8: Pusher8 })) {
    await add(`pusher-js ${version}`, misses, (port, hear) => subscribe(new Pusher("app-key", optionsAt(port)), hear));
  }
  await add("Echo", misses, (port, hear) => {
    const echo = new Echo({ broadcaster: "pusher", key: "app-key", Pusher: Pusher8, withoutInterceptors: true, ...optionsAt(port) });
    return subscribe(echo.connector.pusher, hear);
  });
  await add("live over EventSource", misses, (port, hear) => view({ url: `http://${host}:${port}/sse/app-key` }, hear));
  await add("live over plain pusher-js", misses, (port, hear) => view(new Pusher8("app-key", optionsAt(port)), hear));
  await add("readStream over SSE", misses, (port, hear) => void read(streamAt(port, "numbers"), {}, hear));
  await add("readStream over long polls", misses, (port, hear) => void read(streamAt(port, "numbers"), { fetch: withoutBodies }, hear));
  await add("writeStream", misses, (port, hear) => {
    writeStream(streamAt(port, `written-${misses}`), { secret }, async (answer) => {
      await answer.write(1).then(() => hear(1));
      await until(() => frozenAt);
      await answer.write(2).then(() => hear(2));
    });
  });
}

await publish(1);
await until(() => clients.every(({ got }) => got.length));
await Promise.all([checkKeepalives(), sleep(IDLE_MS)]);
process.kill(Number(frozenPid), "SIGSTOP");
frozenAt = performance.now();
await publish(2);
await until(() => clients.every(({ seconds }) => seconds));
for (const { name, got, seconds } of clients) {
  console.log(`${seconds.toFixed(1)} s: ${name}`);
  assert.deepEqual(got, [1, 2], name);
}
process.exit(0);
