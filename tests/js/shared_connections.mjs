// The readers of one page, at a real node. The arguments are the URL of an app's streams and its secret.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createStream, readStream, writeStream } from "riverbus";

const [appUrl, token] = process.argv.slice(2);
globalThis.document = new EventTarget();

async function until(condition) {
  for (let tries = 0; tries < 2000 && !condition(); tries++) await sleep(10);
  assert.ok(condition(), String(condition));
}

/** Returns a page whose `fetch` notes its requests, and how many have waited for a response at once. */
function openPage(context, send = fetch) {
  const page = { requests: [], mostOpen: 0 };
  const open = new Set();
  async function noting(url, init) {
    page.requests.push(`${init.method} ${url}`);
    open.add(init);
    page.mostOpen = Math.max(page.mostOpen, [...open].filter(({ signal }) => !signal.aborted).length);
    return send(url, init).finally(() => open.delete(init));
  }
  page.show = (name, { onMessage, base = appUrl, ...options } = {}) => {
    const aborter = new AbortController();
    const view = { seen: [], leave: () => aborter.abort() };
    const onRestart = () => view.seen.push("again");
    const reader = readStream(base + name, { token, fetch: noting, signal: aborter.signal, onRestart, ...options });
    async function read() {
      for await (const message of reader) {
        view.seen.push(message);
        await onMessage?.();
      }
    }
    view.ended = read().then(() => reader.end, (error) => error.status ?? error.name);
    context.after(view.leave);
    return view;
  };
  return page;
}

async function create(prefix, count) {
  const names = Array.from({ length: count }, (_, index) => `${prefix}/${index}`);
  await Promise.all(names.map((name) => createStream(appUrl + name, { token })));
  await append(names, "a");
  return names;
}

function append(names, message) {
  const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
  return Promise.all(names.map((name) => fetch(appUrl + name, { method: "POST", headers, body: JSON.stringify(message) })));
}

const allShow = (views, text) => until(() => views.every(({ seen }) => seen.join("") === text));

test("idle readers wait in one request, and the last two return to events", async (context) => {
  const page = openPage(context);
  const names = await create("idle", 10);
  const views = names.map((name) => page.show(name));
  await allShow(views, "a");
  await until(() => page.requests.at(-1) === `POST ${appUrl}?live=long-poll&keepalive=1`);
  const before = page.requests.length;
  await sleep(300);
  assert.equal(page.requests.length, before);
  views.splice(2).forEach((view) => view.leave());
  await append(names, "b");
  await until(() => page.requests.filter((line) => line.includes("live=sse")).length === 2);
  await allShow(views, "ab");
});

test("a reader that is offline, refused, stuck, aborted or restarted harms no other", async (context) => {
  const page = openPage(context);
  const names = await create("mixed", 4);
  page.show(names[0], { fetch: () => Promise.reject(new TypeError("offline")) });
  page.show(names[0], { token: () => new Promise(() => {}) });
  const stuck = page.show(names[0], { onMessage: () => new Promise(() => {}) });
  const failing = [page.show(names[0], { token: "wrong" }), page.show("absent"), page.show(names[0])];
  const views = names.map((name) => page.show(name, { onRetry: assert.fail }));
  await allShow([stuck, ...views], "a");
  failing[2].leave();
  let restarted;
  const superseded = writeStream(`${appUrl}job`, { token }, async (answer) => {
    await answer.write("old ");
    restarted = page.show("job");
    await allShow([restarted], "old ");
    await writeStream(`${appUrl}job`, { token, again: "restart" }, (second) => second.append(" new"));
  });
  await assert.rejects(superseded, { code: "superseded" });
  await allShow([restarted], "old again new");
  await append(names, "b");
  await allShow(views, "ab");
  assert.deepEqual(await Promise.all(failing.map(({ ended }) => ended)), [401, 404, "AbortError"]);
  assert.ok(page.mostOpen <= 2);
});

test("more readers than fit into a batch all go on", async (context) => {
  const page = openPage(context);
  const names = await create("crowd", 1);
  const views = Array.from({ length: 105 }, () => page.show(names[0]));
  await allShow(views, "a");
  await append(names, "b");
  await allShow(views, "ab");
  assert.ok(page.mostOpen <= 2);
});

const refusing = (status) => async () => new Response("<html>", { status });
let sites = 0;

/** Returns a page that reads through its site's route, which passes only GET. `onPost` answers the rest. */
function openSite(context, onPost = refusing(405)) {
  const origin = `http://site-${++sites}.test`;
  const live = [];
  const page = openPage(context, (url, init) => {
    if (init.method !== "GET") return onPost();
    if (url.includes("live=sse")) live.push(init.signal);
    return fetch(url.replace(/^.*?\/(answers|streams\/key)\//, appUrl), init);
  });
  return {
    origin,
    requests: page.requests,
    show: (names, path = "/streams/key/") => names.map((name) => page.show(name, { base: origin + path })),
    countLive: () => live.filter(({ aborted }) => !aborted).length,
  };
}

const ROUTES = {
  "hides the app": [assert.fail, "/answers/"],
  "refuses a POST": [refusing(405)],
  "fails at a POST": [refusing(500)],
  "answers a POST with a page": [refusing(200)],
  "drops a POST": [() => Promise.reject(new TypeError("failed to fetch"))],
};

for (const [what, [onPost, path]] of Object.entries(ROUTES)) {
  test(`three readers get events through a route that ${what}`, async (context) => {
    const site = openSite(context, onPost);
    const names = await create(`route-${sites}`, 3);
    const views = site.show(names, path);
    await until(() => site.countLive() === 3);
    const before = site.requests.length;
    await append(names, "b");
    await allShow(views, "ab");
    assert.equal(site.requests.length, before);
  });
}

test("without batch reads, five readers get events, and the others poll until a connection is free", async (context) => {
  const site = openSite(context, refusing(400));
  const names = await create("old", 10);
  const first = site.show(names.slice(0, 5));
  await until(() => site.countLive() === 5);
  const later = site.show(names.slice(5));
  await allShow(later, "a");
  await append(names, "b");
  await allShow([...first, ...later], "ab");
  assert.ok(site.requests.filter((line) => line.startsWith("POST")).length <= 2);
  assert.equal(site.countLive(), 5);
  first.forEach((view) => view.leave());
  await until(() => site.countLive() === 5);
});

test("the readers of two routes together leave the page a connection", async (context) => {
  const site = openSite(context);
  const names = await create("two", 5);
  const views = site.show(names);
  await until(() => site.countLive() === 5);
  views.push(...site.show(names.slice(0, 2), "/answers/"));
  await allShow(views, "a");
  await append(names, "b");
  await allShow(views, "ab");
  assert.equal(site.countLive(), 5);
});

test("over HTTP/2, twenty readers get events without batch reads", async (context) => {
  const site = openSite(context);
  globalThis.location = new URL(site.origin);
  context.after(() => delete globalThis.location);
  context.mock.method(performance, "getEntriesByType", () => [{ nextHopProtocol: "h2" }]);
  const views = site.show(await create("multiplexed", 20));
  await until(() => site.countLive() === 20);
  await allShow(views, "a");
});
