// writeStream over a `fetch` that plays a bus 20 ms away, with a virtual clock.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { writeStream } from "riverbus/server";

const timers = new Set();
let now, requests, listed, faults;

performance.now = Date.now = () => now;
globalThis.clearTimeout = (timer) => timers.delete(timer);
globalThis.setTimeout = (call, ms) => {
  const timer = { call, at: now + ms };
  timers.add(timer);
  return timer;
};

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const hang = () => new Promise(() => {});
const status = (status) => () => new Response("sorry", { status });
const stopped = () => Response.json({ outcome: "stopped" });
const write = (run, options) => writeStream("http://127.0.0.1/streams/key/name", { fetch: bus, ...options }, run);

async function bus(url, { headers, body, signal }) {
  const action = headers["Stream-Writer"];
  requests[action].push({ at: now, body, ...headers });
  const fault = await faults[action]?.shift()?.();
  if (fault) return fault;
  if (action === "take") listed.push(headers["Producer-Id"]);
  await new Promise((resolve) => {
    const timer = setTimeout(resolve, Number(headers["Writer-Wait"] ?? 20));
    signal.onabort = () => clearTimeout(timer);
  });
  return Response.json({ outcome: "ok", attempt: 1, shard: 0, ttl: 60000, id: "1-0", index: 1, writers: listed });
}

/** Fires timers in their order until the scenario ends. It must leave none, which would keep a process alive. */
function scenario(name, run) {
  test(name, async () => {
    [now, requests, listed, faults] = [0, { take: [], append: [], renew: [] }, [], {}];
    let isOver = false;
    const running = run();
    Promise.allSettled([running]).then(() => (isOver = true));
    for (;;) {
      await new Promise(setImmediate);
      if (isOver) break;
      const [next] = [...timers].sort((a, b) => a.at - b.at);
      assert(next?.at < 600000, "it hangs");
      timers.delete(next);
      now = next.at;
      next.call();
    }
    await running;
    assert.equal(timers.size, 0);
  });
}

scenario("a model of 200 tokens a second is not slowed, and its first token leaves at once", async () => {
  const tokens = [...Array(400).keys()];
  await write(async (answer) => {
    for (const token of tokens) await answer.append(token).then(() => sleep(5));
  });
  assert(now <= 2060);
  assert.deepEqual(requests.append.slice(0, 3).map(({ at }) => at), [20, 60, 100]);
  assert.deepEqual(requests.append.flatMap(({ body = "[]" }) => JSON.parse(body)), tokens);
});

scenario("a batch is repeated unchanged, while a full buffer holds the model back", async () => {
  let taken = 0;
  let takenInOutage;
  faults.append = [hang, status(429), status(503), () => Promise.reject(new TypeError("reset")), () => void (takenInOutage = taken)];
  await write(async (answer) => {
    for (; taken < 30; taken++) await answer.append("a".repeat(100000));
  });
  assert.equal(takenInOutage, 10);
  assert.equal(new Set(requests.append.slice(0, 5).map((each) => each["Producer-Seq"] + each.body)).size, 1);
  assert.equal(requests.append.slice(4).flatMap(({ body = "[]" }) => JSON.parse(body)).length, 30);
});

scenario("an append leaves a silent node within 5 s, and the next attempts sooner", async () => {
  faults.append = [hang, hang, hang];
  await write((answer) => answer.write(1));
  const [first, second, , answered] = requests.append.map(({ at }) => at);
  assert(second - first < 5000 && answered - first < 9000, `${second} ${answered}`);
});

scenario("a bus that needs 6 s for each append soon gets each one once", async () => {
  faults.append = Array(30).fill(() => sleep(6000).then(() => undefined));
  await write(async (answer) => {
    for (let count = 0; count < 10; count++) await answer.write(count);
  });
  const repeated = requests.append.filter((each, at) => each.body && each.body === requests.append[at - 1]?.body);
  assert(repeated.length <= 5 && repeated.every(({ body }) => body === "[0]"), `${repeated.length}`);
});

scenario("idle writers share renewals, replace a hung one in time, and keep their streams from expiring", async () => {
  faults.renew = [hang];
  await Promise.all(Array.from({ length: 50 }, () => write(() => sleep(19000))));
  const times = requests.renew.map(({ at }) => Math.round(at - requests.renew[1].at));
  assert(times[0] > -7200 && times[0] < -6500, `${times}`); // the wait of 5 s, the patience and a pause
  assert.deepEqual(times.slice(1), [0, 5000, 10000]);
  assert.equal(requests.append.filter((each) => !each["Writer-End"]).length, 50);
});

scenario("a Stop is heard that overtakes the reply to the take", async () => {
  const other = write(() => sleep(9000));
  await sleep(4000);
  faults = { take: [() => sleep(2000)], append: [stopped] };
  await write(async ({ signal }) => {
    await once(signal, "abort");
    throw new (class APIUserAbortError extends Error {})();
  });
  assert.equal(now, 6020);
  await other;
});

scenario("a writer that gave up is released", async () => {
  const other = write(() => sleep(9000));
  faults.append = [status(503)];
  await assert.rejects(write((answer) => answer.append(1), { retryMs: 0 }), { code: "unreachable" });
  await other;
  assert.equal(requests.renew[1]["Writer-Release"], listed[1]);
});

scenario("an app at its quota is refused at once, while a full disk is an outage", async () => {
  const full = (text) => () => new Response(`not done: ${text}`, { status: 507 });
  faults.append = [full("MISCONF the disk is full"), full("OOM app 1 has reached its own limit for stored data (storage)")];
  await assert.rejects(write((answer) => answer.write(1)), { code: "refused", message: /app 1/ });
  assert.equal(requests.append.filter(({ body }) => body === "[1]").length, 2);
});

scenario("renewals that are answered at once are paced, and a refused one fails the answer", async () => {
  faults.renew = [...Array(3).fill(() => Response.json({ index: 1, writers: listed })), status(401)];
  await assert.rejects(write(({ signal }) => once(signal, "abort")), { status: 401 });
  assert.deepEqual(requests.renew.map(({ at }) => at), [20, 220, 420, 620]);
});

scenario("a cancellation does not wait long for a hung bus", async () => {
  const aborter = new AbortController();
  faults.append = [() => hang(aborter.abort()), hang, hang];
  await assert.rejects(write((answer) => answer.write(1), { signal: aborter.signal }), { name: "AbortError" });
  assert.equal(now, 5020);
});

scenario("mistakes throw at once", async () => {
  for (const options of [{ again: true }, { lease: 0.5 }, { retryWithin: "1" }, { ttl: NaN }, { name: "é" }, { secret: "" }, { leas: 1 }]) {
    await assert.rejects(write(assert.fail, options), new RegExp(Object.keys(options)[0]));
  }
  faults.take = [status(200)];
  await assert.rejects(write(assert.fail), { code: "unreadable" });
  assert.equal(now, 0);
  await assert.rejects(write((answer) => answer.pipe("text")), /pipe must get an iterable .* got string$/);
  let kept;
  await write((answer) => (kept = answer));
  assert.throws(() => kept.append(1), /has ended/);
});
