// `live` over an EventSource that plays the bus, and a model of the outbox, with a virtual clock.
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { live } from "riverbus/live";

const SOURCE = { url: "http://127.0.0.1/sse/key" };
const EMPTY = { outbox: "shop:1", batch: 0, pending: [] };
const timers = new Set();
const pages = [];
let now = 0;
let stream; // the newest EventSource
let isReachable = true;

globalThis.clearTimeout = (timer) => timers.delete(timer);
globalThis.setTimeout = (call, ms) => {
  const timer = { call, at: now + ms };
  timers.add(timer);
  return timer;
};
globalThis.fetch = async () => new Response("sorry", { status: 502 });
globalThis.EventSource = function (url) {
  stream = { url, close() {} };
  if (isReachable) queueMicrotask(() => send({ event: "riverbus:subscribed", channel: undefined }));
  return stream;
};

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const send = (frame) => stream.onmessage({ data: JSON.stringify({ channel: "a", event: "add", ...frame }), lastEventId: "7-0" });
const rowOf = (batch, id) => ({ data: String(id), outbox_row: `${batch}:${id}:shop:1` });
const append = (ids, _, id) => [...ids, id];
const below = (count) => Math.floor(Math.random() * count);

function seed(state) {
  Math.random = () => (state = (Math.imul(state, 1664525) + 1013904223) >>> 0) / 2 ** 32;
}

async function pass(ms) {
  const end = now + ms;
  for (;;) {
    await new Promise(setImmediate);
    const [next] = [...timers].sort((a, b) => a.at - b.at);
    if (!next || next.at > end) break;
    timers.delete(next);
    now = next.at;
    next.call();
  }
  now = end;
}

function open({ load, show, ...options }) {
  const page = { loads: [] };
  page.view = live(SOURCE, "a", {
    ...options,
    load({ signal }) {
      page.loads.push({ at: now, signal });
      return load();
    },
    show(state) {
      show?.();
      page.state = state;
    },
    onStatus: (status) => Object.assign(page, status),
  });
  pages.push(page);
  return page;
}

async function closeAll() {
  for (const page of pages.splice(0)) page.view.close();
  isReachable = true;
  await pass(60000);
  assert.equal(timers.size, 0);
}
afterEach(closeAll);

/** Ids commit out of order, and the relay claims, publishes and deletes in separate steps. */
class Outbox {
  lastId = 0;
  batch = 0;
  uncommitted = [];
  committed = [];
  rows = [];
  claimed = [];
  published = [];

  write() {
    while (this.uncommitted.length < 3) this.uncommitted.push(++this.lastId);
    const [id] = this.uncommitted.splice(below(3), 1);
    this.committed.push(id);
    this.rows.push(id);
  }

  relay() {
    if (this.claimed.length) {
      this.rows = this.rows.filter((id) => !this.claimed.includes(id));
      this.claimed = [];
      return;
    }
    this.batch++;
    this.claimed = this.rows.toSorted((a, b) => a - b).slice(0, 1 + below(4));
    this.published.push(...this.claimed.map((id) => rowOf(this.batch, id)));
  }

  snapshot() {
    const cast = below(2) ? String : Number;
    return { state: [...this.committed], position: { ...EMPTY, batch: cast(this.batch), pending: this.rows.map(cast) } };
  }
}

async function runWithFaults(label) {
  const outbox = new Outbox();
  const arrived = [];
  let hasFaults = true;
  const oneIn = (count) => hasFaults && !below(count);
  const mayThrow = () => assert(!oneIn(40));
  const load = async () => {
    await sleep(below(300));
    const { state, position } = outbox.snapshot();
    await sleep(oneIn(15) ? 4000 : below(600));
    mayThrow();
    return oneIn(15) ? { state } : { state, position };
  };
  const apply = (...given) => mayThrow() ?? append(...given);
  const common = { show: mayThrow, timeoutMs: 2000, spreadMs: 500 };
  const both = [open({ ...common, load, apply }), open({ ...common, load: async () => (await load()).state })];
  const deliver = () => {
    const frame = outbox.published.shift();
    if (!frame) return;
    arrived.push(Number(frame.data));
    const substitutes = [{ event: "pusher:gap" }, { event: "riverbus:reset", channel: "riverbus-outbox" }, { outbox_row: "0:1:other" }, {}];
    send(oneIn(8) ? substitutes[below(4)] : frame);
  };
  const steps = [() => hasFaults && outbox.write(), () => outbox.relay(), deliver, () => pass(below(600))];
  await pass(0);
  for (let step = 0; hasFaults || arrived.length < outbox.committed.length; step++) {
    hasFaults = step < 300;
    await steps[below(4)]();
    for (const { state = [], isCurrent } of both) {
      assert.equal(new Set(state).size, state.length, `${label}: an event counts twice`);
      assert(!isCurrent || arrived.every((id) => state.includes(id)), `${label}: a current page lacks an event`);
    }
  }
  await pass(44000);
  for (const { state, isCurrent, error, loads } of both) {
    assert.deepEqual([state.toSorted(), isCurrent, error], [outbox.committed.toSorted(), true, undefined], label);
    assert(loads.slice(1).every(({ at }, index) => at - loads[index].at > 999), `${label}: loads are too close`);
  }
}

test("under faults, a current page has each event that has arrived, once", async () => {
  for (let number = 1; number <= 100; number++) {
    seed(number);
    await runWithFaults(`seed ${number}`);
    await closeAll();
  }
});

test("a busy channel shows each load, and one more after its last event", async () => {
  let count = 0;
  const page = open({ load: () => Promise.all([count, sleep(300)]) });
  for (; count < 100; count++) {
    await pass(100);
    if (count > 3) assert(count - page.state[0] <= 13);
    queueMicrotask(() => send({}));
  }
  await pass(5000);
  assert.deepEqual([page.state[0], page.loads.length, page.isCurrent], [100, 12, true]);
});

test("pages spread their loads after a reset, also if events follow it", async () => {
  seed(1);
  const many = Array.from({ length: 100 }, () => open({ load() {}, spreadMs: 10000 }));
  await pass(2000);
  send({ event: "riverbus:reset" });
  send({});
  await pass(5000);
  assert(Math.abs(many.filter((page) => page.isCurrent).length - 50) < 15);
  await pass(5000);
  assert(many.every((page) => page.isCurrent && page.loads.length === 2));
});

test("a reset that names a channel reloads only the pages of that channel", async () => {
  const loads = { a: 0, "private-orders.7": 0 };
  for (const name in loads) pages.push({ view: live({ ...SOURCE, token: () => "t" }, name, { load: () => loads[name]++ }) });
  await pass(2000);
  send({ event: "riverbus:reset", channel: "riverbus-outbox", data: '{"channel_hash":48699}' });
  await pass(5000);
  assert.deepEqual(loads, { a: 1, "private-orders.7": 2 });
});

test("a pending ID stands for one event, so a new row with that ID is applied", async () => {
  const page = open({ load: () => ({ state: [], position: { ...EMPTY, batch: 3, pending: [1, 2] } }), apply: append });
  await pass(2000);
  for (const [batch, id] of [[3, 1], [4, 2], [5, 1], [5, 2]]) send(rowOf(batch, id));
  assert.deepEqual([page.state, page.loads.length], [[1, 2], 1]);
});

test("a resumed page loads again only if its state has rows that were never published", async () => {
  const [waiting, complete] = [[1, 2], [1]].map((pending) => open({ load: () => ({ state: [], position: { ...EMPTY, pending } }), apply: append }));
  await pass(2000);
  send(rowOf(1, 1));
  stream.onerror();
  await pass(10000);
  assert.deepEqual([waiting.loads.length, complete.loads.length, waiting.isCurrent], [2, 1, true]);
});

for (const [events, rows, loads] of [[10000, 999, 1], [10001, 0, 2], [1, 1000, 2]]) {
  test(`${events} held events and ${rows} pending rows take ${loads} loads`, async () => {
    const position = { ...EMPTY, pending: [...Array(rows).keys()] };
    const page = open({ load: () => sleep(10).then(() => ({ state: 0, position })), apply: (count) => count + 1 });
    await pass(0);
    for (let id = 0; id < events; id++) send(rowOf(1, 5000 + id));
    send({ event: "client-typing" });
    await pass(5000);
    assert.deepEqual([page.loads.length, page.state], [loads, loads === 1 ? events : 0]);
  });
}

test("a load that hangs is aborted, and repeated with growing pauses", async () => {
  const page = open({ load: () => new Promise(() => {}), timeoutMs: 10 });
  await pass(40000);
  assert.match(page.error.message, /within 10 ms/);
  assert.deepEqual([page.loads.length, page.loads[0].signal.aborted, page.isCurrent], [6, true, false]);
});

test("a quiet stream resumes unnoticed, and a dead or refused one is reported", async () => {
  const page = open({ load: () => ({ state: [], position: EMPTY }), apply: append });
  await pass(2000);
  const first = stream;
  for (let count = 0; count < 40; count++) {
    send({ event: "pusher:pong", channel: undefined });
    await pass(2000);
  }
  assert.equal(stream, first);
  await pass(3000);
  assert.notEqual(stream, first);
  assert(page.isCurrent && stream.url.endsWith("since=7-0&keepalive=1"));
  isReachable = false;
  send({ event: "pusher:pong", channel: undefined });
  await pass(62000);
  assert(!page.isCurrent);
  stream.onerror();
  await pass(0);
  assert.equal(page.error.status, 502);
  isReachable = true;
  await pass(30000);
  assert.deepEqual([page.isCurrent, page.error, page.loads.length], [true, undefined, 1]);
});

test("without the bus a page shows its state, and loads again once it is subscribed", async () => {
  isReachable = false;
  const page = open({ load: () => page.loads.length });
  await pass(2000);
  assert.deepEqual([page.state, page.isCurrent], [1, false]);
  isReachable = true;
  await pass(20000);
  assert.deepEqual([page.state, page.isCurrent], [2, true]);
});

test("an event of the outbox counts though it is named like a client's", async () => {
  const page = open({ load: () => ({ state: [], position: EMPTY }), apply: append });
  await pass(0);
  send({ event: "client-created", ...rowOf(1, 1) });
  assert.deepEqual(page.state, [1]);
});

test("mistakes get clear errors", async () => {
  const load = () => ({ state: [], position: EMPTY });
  assert.throws(() => live({}, "a", { load }), /source must be/);
  assert.throws(() => live({ url: `${SOURCE.url}/a` }, "a", { load }), /url must end/);
  assert.throws(() => live(SOURCE, "a b", { load }), /channel must be/);
  assert.throws(() => live(SOURCE, "private-a", { load }), /token must be/);
  assert.throws(() => live(SOURCE, "a"), /load must be/);
  assert.throws(() => live(SOURCE, "a", { load, spreadMs: NaN }), /spreadMs must be/);
  assert.throws(() => live(SOURCE, "a", { load, render() {} }), /no option render/);
  const [bare, silent] = [open({ load: () => [], apply: append }), open({ load, apply() {} })];
  await pass(0);
  send(rowOf(1, 1));
  assert.match(bare.error.message, /load must return { state, position }/);
  assert.match(silent.error.message, /apply must return/);
});
