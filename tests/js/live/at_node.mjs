// `live` and `resumable` with real clients. The arguments are a node's HTTP port, its RESP port, and the app's secret.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import Echo from "laravel-echo";
import Backend from "pusher";
import Pusher from "pusher-js";
import Pusher4 from "pusher-js4";
import Pusher7 from "pusher-js7";
import { live, resumable, withToken } from "riverbus";
import { createToken } from "riverbus/server";
import { until } from "./until.mjs";

const RETRY_MS = 900;
const [port, respPort, secret] = process.argv.slice(2);
const host = "127.0.0.1";
const url = `http://${host}:${port}/sse/app-key`;
const redis = new Redis(Number(respPort), host);
const backend = new Backend({ appId: "1", key: "app-key", secret, host, port, encryptionMasterKeyBase64: btoa("k".repeat(32)) });
const cleanups = [() => redis.disconnect()];
const sources = [];
let names = 0;

globalThis.EventSource = class extends EventSource {
  constructor(address) {
    super(address);
    sources.push(this);
  }
};

/** Returns a client's options, with an auth route of its own. Each of `faults` is a status, or a promise of one. */
async function site(faults = [], user_id = "ann") {
  const server = createServer(async (request, response) => {
    const { socket_id, channel_name } = Object.fromEntries(new URLSearchParams(await text(request)));
    const signed = channel_name ? backend.authorizeChannel(socket_id, channel_name, { user_id }) : backend.authenticateUser(socket_id, { id: user_id });
    response.writeHead((await faults.shift()) ?? 200).end(JSON.stringify(signed));
  });
  await once(server.listen(0, host), "listening");
  cleanups.push(() => server.close().closeAllConnections());
  const endpoint = `http://${host}:${server.address().port}/`;
  const address = { cluster: "-", wsHost: host, wsPort: port, forceTLS: false, enabledTransports: ["ws"], disableStats: true };
  return { ...address, authEndpoint: endpoint, userAuthentication: { endpoint, transport: "ajax" } };
}

/** A list in a database, whose changes are published as a relay does it. */
class List {
  items = [];

  constructor(prefix = "private-") {
    this.channel = `${prefix}list.${++names}`;
  }

  add(data) {
    const count = this.items.push(data);
    return redis.publish(`1:${this.channel}`, JSON.stringify({ event: "add", data, outbox_row: `${count}:${count}:shop` }));
  }

  open(source) {
    const page = { loads: 0, failures: 0 };
    const view = live(source, this.channel, {
      load: () => {
        page.loads++;
        return { state: [...this.items], position: { outbox: "shop", batch: this.items.length, pending: [] } };
      },
      apply: (items, _, data) => [...items, data],
      show: (state) => (page.state = state),
      onStatus: (status) => {
        Object.assign(page, status);
        if (status.error) page.failures++; // an error may come and go between two polls
      },
      intervalMs: 0,
      spreadMs: 0,
    });
    cleanups.push(view.close);
    const isRight = () => until(() => page.isCurrent && JSON.stringify(page.state) === JSON.stringify(this.items));
    return Object.assign(page, view, { isRight });
  }
}

/** Asserts that an event reaches the page with no load. */
async function isApplied(list, page, data = "text") {
  await page.isRight();
  const { loads } = page;
  await list.add(data);
  await page.isRight();
  assert.equal(page.loads, loads);
}

const cut = (pusher) => pusher.connection.connection.transport.socket.close();

describe("at a node", { concurrency: true }, () => {
  after(() => {
    for (const Client of [Pusher, Pusher7, Pusher4]) Client.instances.forEach((each) => each.disconnect());
    for (const cleanup of cleanups) cleanup();
  });

  const clients = {
    "pusher-js 8": (options) => new Pusher("app-key", options),
    "pusher-js 7": (options) => new Pusher7("app-key", options),
    "pusher-js 4": (options) => new Pusher4("app-key", options),
    Echo: (options) => new Echo({ broadcaster: "reverb", key: "app-key", Pusher, withoutInterceptors: true, ...options }),
  };
  for (const [name, make] of Object.entries(clients)) {
    for (const resumes of [false, true]) {
      test(`${resumes ? "resumable" : "plain"} ${name} outlasts a lost connection and a failed auth request`, async () => {
        const source = make(await site([200, 503]));
        const pusher = source.connector?.pusher ?? source;
        if (resumes) resumable(pusher);
        const list = new List();
        const page = list.open(source);
        await isApplied(list, page, { number: 1 });
        const { loads } = page;
        cut(pusher);
        await until(() => page.error && !page.isCurrent);
        await list.add("missed");
        await isApplied(list, page);
        assert.deepEqual([page.loads - loads, page.error], [resumes ? 0 : 1, undefined]);
        page.close();
        assert.deepEqual(pusher.allChannels(), []);
      });
    }

    test(`resumable ${name} keeps a connection that opens while a retry is due`, async () => {
      const source = make(await site());
      const { connection } = resumable(source.connector?.pusher ?? source);
      const states = [];
      connection.bind("state_change", ({ current }) => states.push(current));
      connection.retryIn(RETRY_MS); // as after a slow start
      await until(() => states.includes("connected"));
      await sleep(RETRY_MS + 1); // the retry's timer comes first
      assert.deepEqual(states.slice(states.indexOf("connected")), ["connected"]);
    });

    test(`resumable ${name} repeats auth requests without a view, but not a refused one`, async () => {
      const [failures, refusals] = [[200, 500, 429], [403, 403]];
      const [pusher, refused] = [await site(failures), await site(refusals)].map(make).map((each) => resumable(each.connector?.pusher ?? each));
      const list = new List();
      const heard = [];
      refused.subscribe(list.channel);
      const channel = pusher.subscribe(list.channel).bind("add", (data) => heard.push(data));
      await until(() => channel.subscribed && refusals.length < 2);
      cut(pusher);
      await until(() => !channel.subscribed);
      await list.add("missed");
      await until(() => heard.length);
      assert.deepEqual([heard, failures, refusals], [["missed"], [], [403]]);
    });
  }

  test("resumable repeats a failed sign-in, and the user misses nothing", async () => {
    const pusher = resumable(new Pusher("app-key", await site([200, 502], "bob")));
    const heard = [];
    pusher.user.bind("note", (data) => heard.push(data));
    pusher.signin();
    await until(() => pusher.user.serverToUserChannel?.subscribed);
    cut(pusher);
    await until(() => !pusher.user.user_data);
    await backend.sendToUser("bob", "note", "missed");
    await until(() => heard.join() === "missed");
  });

  test("an auth request that hangs is repeated", async () => {
    await new List().open(new Pusher("app-key", await site([new Promise(() => {})]))).isRight();
  });

  for (const prefix of ["", "cache-", "presence-", "private-encrypted-"]) {
    test(`a view joins a connected client on ${prefix}list, and loads after a plain trigger`, async () => {
      const pusher = withToken(new Pusher("app-key", await site()), () => createToken(secret, { user: "ann", subscribe: "*" }));
      const list = new List(prefix);
      await list.add("before");
      await until(() => pusher.connection.state === "connected");
      const page = list.open(pusher);
      await page.isRight();
      await list.add("not encrypted");
      await page.isRight();
      list.items.push("triggered");
      await backend.trigger(list.channel, "add", "other data");
      await page.isRight();
    });
  }

  test("views and the application share channels, in any order", async () => {
    const pusher = resumable(new Pusher("app-key", await site()));
    const list = new List();
    const early = pusher.subscribe(list.channel);
    await until(() => early.subscribed);
    const first = list.open(pusher);
    await isApplied(list, first);
    first.close();
    assert(early.subscribed);

    const [second, third] = [list.open(pusher), list.open(pusher)];
    await second.isRight();
    second.close();
    early.unbind_all();
    await isApplied(list, third);
    pusher.unsubscribe(list.channel);
    assert(!third.isCurrent);
    await isApplied(list, third);
    const late = pusher.subscribe(list.channel);
    third.close();
    assert(late.subscribed);
  });

  test("a removed user's page is not current", async () => {
    const list = new List();
    const page = list.open(new Pusher("app-key", await site([], "eve")));
    await page.isRight();
    await backend.post({ path: `/channels/${list.channel}/users/eve/remove`, body: {} });
    await until(() => !page.isCurrent && page.error?.status === 403);
  });

  test("views share an EventSource, beside a refused channel and a token that expires", async () => {
    const lists = Array.from({ length: 10 }, () => new List("private-shared,"));
    const token = () => createToken(secret, { subscribe: "private-shared*" });
    const pages = lists.map((list) => list.open({ url, token: () => token() }));
    for (const [index, list] of lists.entries()) await isApplied(list, pages[index]);
    assert.equal(sources.length, 1);

    const { loads } = pages[0];
    const refused = new List().open({ url, token });
    await lists[0].add("while the stream is replaced");
    await until(() => refused.error?.status === 403);
    await isApplied(lists[0], pages[0]);
    assert.equal(pages[0].loads, loads);

    const own = new List();
    let tokens = 0;
    const page = own.open({ url, token: () => createToken(secret, { subscribe: own.channel, ttl: tokens++ ? 600 : 2 }) });
    await until(() => page.failures);
    await own.add("after the expiry");
    await isApplied(own, page);
    for (const each of [...pages, refused, page]) each.close();
    assert(sources.every((source) => source.readyState === source.CLOSED));
  });
});
