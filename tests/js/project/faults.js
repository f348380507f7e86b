// readStream over a `fetch` that follows a script. Pauses take no time.
import assert from "node:assert/strict";
import { test } from "node:test";
import { readStream } from "riverbus";

const ADDRESS = "http://127.0.0.1/streams/key/name";
const QUIET_MS = 2500;
const POLL_QUIET_MS = 4500;
const plainTimeout = setTimeout;
let passSilence; // lets the newest limit on a stall run out
globalThis.setTimeout = (call, ms) => {
  if (ms === QUIET_MS || ms === POLL_QUIET_MS) return undefined; // no node is silent here
  if (ms < 30000) return plainTimeout(call);
  passSilence = call;
};

// The stream is [1, 2, 3], and an offset is the number of the last message that was read.
const plain = (until, more) => (offset) =>
  Response.json([1, 2, 3].slice(offset, until), { headers: { "stream-next-offset": until, "stream-attempt": 1, ...more } });
const upTo = (until) => plain(until, { "stream-up-to-date": "true" });
const rest = plain(3, { "stream-up-to-date": "true", "stream-closed": "true" });
const status = (status) => () => new Response("sorry", { status });
const events = (body) => () => new Response(body, { headers: { "content-type": "text/event-stream" } });
const reset = () => Promise.reject(new TypeError("reset"));
const silent = (meanwhile) => events(new ReadableStream({ pull: () => void plainTimeout(meanwhile) }, { highWaterMark: 0 }));
const event = (number) => {
  const control = { streamNextOffset: String(number), upToDate: true, streamClosed: number === 3 };
  return `event: data\ndata:[${number}]\nid: ${number}\n\nevent: control\ndata:${JSON.stringify(control)}\nid: ${number}\n\n`;
};

/** Answers each request by the next step, or by the last. Returns the list of requests. */
function serve(...steps) {
  const requests = [];
  globalThis.fetch = async (url, init) => {
    if (requests.push(init) > 50) return status(400)();
    const step = steps[requests.length - 1] ?? steps.at(-1);
    return step(Math.max(0, new URL(url).searchParams.get("offset")));
  };
  return requests;
}

async function all(reader, got = []) {
  for await (const message of reader) {
    got.push(message);
    await new Promise(setImmediate); // a slow loop
  }
  return got;
}

const getsAll = async (options) => assert.deepEqual(await all(readStream(ADDRESS, options)), [1, 2, 3]);
const fails = (options, error) => assert.rejects(all(readStream(ADDRESS, options)), error);

test("an event stream may end after any byte", async () => {
  const whole = event(2) + event(3);
  for (let length = 0; length <= whole.length; length++) {
    const requests = serve(upTo(1), events(whole.slice(0, length)), rest);
    await getsAll({ onRetry: assert.fail });
    assert.equal(requests.length, length < whole.length ? 3 : 2);
  }
});

test("a long pause is many responses without a message", async () => {
  serve(...Array(8).fill([upTo(1), events(":\n\n")]).flat(), rest);
  await getsAll({ retryMs: 0 });
});

test("a slow loop gets every batch", async () => {
  serve(plain(0), plain(1), plain(2), rest);
  await getsAll();
  serve(upTo(0), events(event(1) + event(2) + event(3)));
  await getsAll();
});

test("temporary failures are reported and repeated", async () => {
  const statuses = [502, 503, 504, 429, 408];
  const reported = [];
  serve(upTo(1), ...statuses.map(status), reset, rest);
  await getsAll({ onRetry: (error) => reported.push(error.status ?? error.message) });
  assert.deepEqual(reported, [...statuses, "reset"]);
});

test("a silent connection or backend is given up", async () => {
  const hang = () => new Promise(() => plainTimeout(passSilence));
  const tokens = [hang, () => "a.b.c"];
  const requests = serve(hang, upTo(1), silent(() => passSilence()), rest);
  await getsAll({ token: () => tokens.shift()() });
  assert(requests.every(({ signal }) => signal.aborted));
});

test("a new loop continues after an error and after a break", async () => {
  serve(status(502), rest);
  const reader = readStream(ADDRESS, { retryMs: 0 });
  await assert.rejects(all(reader), { code: "unreachable", status: 502 });
  for await (const _ of reader) {
    await assert.rejects(all(reader), /another loop/);
    break;
  }
  assert.deepEqual(await all(reader), [2, 3]);
});

test("a token is kept until it is refused, and the backend may fail", async () => {
  const tokens = [() => "a.b.old", reset, () => "Bad Gateway", () => "a.b.new\n"];
  const requests = serve(upTo(1), reset, status(401), rest);
  await getsAll({ token: () => tokens.shift()() });
  assert.deepEqual(requests.map(({ headers }) => headers.Authorization.slice(-3)), ["old", "old", "old", "new"]);
});

test("a refusal that lasts is thrown", async () => {
  const renew = () => "a.b.c";
  for (const [code, token, count] of [[401, renew, 3], [401, "fixed", 1], [403, renew, 2], [404, renew, 1], [410, renew, 1]]) {
    const requests = serve(status(code));
    await fails({ token }, { name: "StreamError", code: "refused", status: code, message: `${code} sorry` });
    assert.equal(requests.length, count);
  }
});

test("what is no JSON stream is thrown", async () => {
  serve(plain(3, { "content-type": "text/plain" }), rest);
  await fails({}, { code: "unreadable", message: /text\/plain/ });
  serve(status(200));
  await fails({}, { code: "unreadable", message: /check the URL/ });
  await assert.rejects(readStream(ADDRESS).stop(), { code: "unreadable" });
});

test("a signal ends a read and a pause, and stop still works", async () => {
  for (const isPausing of [false, true]) {
    const aborter = new AbortController();
    const abort = () => aborter.abort();
    const requests = serve(upTo(1), isPausing ? reset : silent(abort));
    await fails({ signal: aborter.signal, onRetry: abort }, { name: "AbortError" });
    assert.deepEqual(requests.map(({ signal }) => signal.aborted), [true, true]);
  }
  const requests = serve(status(502), rest);
  await readStream(ADDRESS, { signal: AbortSignal.abort() }).stop();
  assert.deepEqual(requests.map(({ method }) => method), ["POST", "POST"]);
});

test("only a later attempt restarts a reader, and only one that can clear its text", async () => {
  const gone = (attempt) => () => new Response("gone", { status: 410, headers: { "stream-attempt": attempt } });
  const got = [];
  serve(upTo(2), reset, gone(2), rest);
  await all(readStream(ADDRESS, { onRestart: (attempt) => got.push(`attempt ${attempt}`) }), got);
  assert.deepEqual(got, [1, 2, "attempt 2", 1, 2, 3]);
  serve(upTo(2), gone(2));
  await fails({}, { status: 410 });
  serve(upTo(2), gone(1));
  await fails({ onRestart: assert.fail }, { status: 410 });
});

test("the last event tells the end, however it is cut", async () => {
  const last = Buffer.from(event(3).replace("true}", 'true,"streamEnd":"stopped"}'));
  serve(upTo(2), events(ReadableStream.from([...last].map((byte) => Uint8Array.of(byte)))));
  const reader = readStream(ADDRESS);
  assert.deepEqual([await all(reader), reader.end], [[1, 2, 3], "stopped"]);
});

test("bad options throw at once", () => {
  const bad = [{ last: -1 }, { last: "5" }, { from: "" }, { last: 1, since: "1-0" }, { token: Promise.resolve() }, { offset: "-1" }, { retryMs: NaN }, { onRestart: true }, { onRetry: 1 }, { fetch: {} }];
  for (const options of bad) assert.throws(() => readStream(ADDRESS, options), new RegExp(Object.keys(options)[0]));
});

test("an error says what an argument must be, and what it was unless that may be secret", () => {
  const cases = [
    [ADDRESS, { onRetry: 1 }, "onRetry must be a function, got number"],
    [ADDRESS, { retryMs: NaN }, "retryMs must be 0 or more milliseconds, got NaN"],
    [ADDRESS, { last: "5" }, 'last must be a whole number from 0, got "5"'],
    [ADDRESS, { last: 5n }, "last must be a whole number from 0, got bigint"],
    [ADDRESS, { from: "x".repeat(999) }, /^from must .* got "x{80}"\.{3} \(999 characters\)$/],
    [ADDRESS, { token: Promise.resolve() }, /^token must .* got Promise$/],
    [ADDRESS, { token: "sécret" }, /^token must .* got a string of 6 characters$/],
    ["/a?token=secret", {}, /URL must .* got a string of 15 characters$/],
    ["http://127.0.0.1:port/a?token=secret", {}, /URL must .* got "127.0.0.1:port"$/],
  ];
  for (const [url, options, message] of cases) assert.throws(() => readStream(url, options), { message });
});

/** Returns a `fetch` whose responses have no `body`. It adds each request's query to the list. */
const withoutBodies = (queries = []) => async (url, init) => {
  queries.push(new URL(url).search);
  return Object.defineProperty(await fetch(url, init), "body", { value: undefined });
};

test("long polls keep the URL's own parameters, and outlast empty responses and failures", async () => {
  const headers = { "stream-next-offset": 2, "stream-up-to-date": "true", "stream-cursor": 7 };
  const queries = [];
  serve(upTo(1), plain(2, headers), () => new Response(null, { status: 204, headers }), upTo(2), reset, rest);
  assert.deepEqual(await all(readStream(`${ADDRESS}?a=b&live=sse#top`, { fetch: withoutBodies(queries) })), [1, 2, 3]);
  const asked = ["-1", "1&live=long-poll&keepalive=1", "2&live=long-poll&cursor=7&keepalive=1", "2", "2&live=long-poll&keepalive=1", "2"];
  assert.deepEqual(queries, asked.map((rest) => `?a=b&offset=${rest}`));
});

test("long polls replace an event stream that something buffers", async () => {
  const modes = [];
  serve(upTo(1), silent(() => passSilence()), upTo(2), rest);
  await getsAll({ fetch: (url, init) => modes.push(new URL(url).searchParams.get("live")) && fetch(url, init) });
  assert.deepEqual(modes, [null, "sse", null, "long-poll"]);
});

test("an event may have several lines, and be cut within a character", async () => {
  const bytes = Buffer.from(event(3).replace("[3]", '["é",\n: comment\ndata: "\u2028🙂"]').replaceAll("\n", "\r\n"));
  serve(upTo(0), events(ReadableStream.from([...bytes].map((byte) => Uint8Array.of(byte)))));
  assert.deepEqual(await all(readStream(ADDRESS)), ["é", "\u2028🙂"]);
});

test("a reader that came before the writer learns its attempt", async () => {
  serve(plain(0, { "stream-up-to-date": "true", "stream-attempt": 0 }), events(event(1) + event(2) + event(3)), rest);
  const reader = readStream(ADDRESS);
  assert.deepEqual([await all(reader), reader.attempt], [[1, 2, 3], 1]);
});

test("a hidden tab makes no live request until it is shown", async (context) => {
  globalThis.document = Object.assign(new EventTarget(), { hidden: true });
  context.after(() => delete globalThis.document);
  const requests = serve(upTo(1), rest);
  const messages = readStream(ADDRESS)[Symbol.asyncIterator]();
  await messages.next();
  const second = messages.next();
  await new Promise(setImmediate);
  assert.equal(requests.length, 1);
  document.hidden = false;
  document.dispatchEvent(new Event("visibilitychange"));
  assert.equal((await second).value, 2);
});

test("what can't succeed is not repeated", async () => {
  const locked = () => {
    const response = rest(0);
    response.body.getReader();
    return response;
  };
  const unreadable = [() => undefined, () => ({ data: [] }), locked, () => new Response("[1,", rest(0)), events("event: control\ndata:{}\n\n")];
  for (const step of [...unreadable, status(501)]) {
    const requests = serve(upTo(1), step);
    await fails({ onRetry: assert.fail }, { code: unreadable.includes(step) ? "unreadable" : "refused" });
    assert.equal(requests.length, 2);
  }
  for (const url of ["/streams/key/name", "ws://127.0.0.1/", "http://ann:secret@127.0.0.1/", "http://127.0.0.1:port/"]) {
    assert.throws(() => readStream(url), /URL/);
  }
});

test("a user whose backend gives no further token learns why the node has refused", async () => {
  const tokens = ["a.b.c", "Forbidden"];
  serve(upTo(1), status(401));
  await fails({ token: () => tokens.shift(), retryMs: 0 }, { code: "refused", status: 401, message: /401 sorry.*no new token/ });
});
