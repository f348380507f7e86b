// An app that uses the whole package. Each scenario gets a stream's URL, and returns what its user has seen.
import "whatwg-fetch";
import { AbortController as NativeAbortController } from "abort-controller/dist/abort-controller.js";
import pusherModule from "pusher-js/dist/react-native/pusher.js";
import { createStream, readStream, resumable, withHistory, withToken, writeStream } from "riverbus";

globalThis.AbortController ??= NativeAbortController;
const liveModes = new Set();
let token, port, onLive, hasBatchReads;

function watchedFetch(url, init) {
  const [, mode] = /live=([\w-]+)/.exec(url) ?? [];
  const responding = (globalThis.streamingFetch ?? fetch)(url, init);
  if (mode) {
    liveModes.add(mode);
    onLive?.();
  }
  return responding;
}

const write = (url, run, options) => writeStream(url, { token, ...options }, run).then(({ end }) => end, nameOf);
const nameOf = (error) => [error.name, error.name === "StreamError" && error.code, error.status].filter(Boolean).join(" ");
const aborted = (signal) => new Promise((resolve) => (signal.aborted ? resolve() : signal.addEventListener("abort", resolve)));

/** Reads to the end, and calls `meanwhile` with the reader at its first live request. */
async function read(url, options, meanwhile) {
  const seen = [];
  const onRestart = (attempt) => seen.push(`attempt ${attempt}`);
  const reader = readStream(url, { token: () => token, fetch: watchedFetch, onRestart, ...options });
  let acting;
  onLive = () => (acting ??= Promise.resolve(meanwhile?.(reader)));
  try {
    for await (const message of reader) seen.push(message);
    seen.push(reader.end);
  } catch (error) {
    seen.push(nameOf(error));
  }
  await acting;
  return seen;
}

/** Reads an answer that begins with "Hel". Its writer calls `then` once the reader is live. Adds the writer's end. */
async function readAnswer(url, then, options) {
  let reading;
  const end = await write(url, async (answer) => {
    await answer.write("Hel");
    const reader = await new Promise((resolve) => (reading = read(url, options, resolve)));
    await then(answer, reader);
  });
  return [...(await reading), end];
}

async function* model() {
  yield* ["lo", ["é\n🙂"]];
}

const scenarios = {
  complete: (url) => readAnswer(url, (answer) => answer.pipe(model())),
  onlyNew: (url) => readAnswer(url, (answer) => answer.append("lo"), { last: 0 }),
  stopped: (url) => readAnswer(url, ({ signal }, reader) => reader.stop().then(() => aborted(signal))),
  failed: (url) => readAnswer(url, () => Promise.reject(new RangeError("no model"))),
  restarted: (url) => readAnswer(url, () => write(url, (answer) => answer.append("Hi"), { again: "restart" })),
  deleted: (url) => readAnswer(url, () => fetch(url, { method: "DELETE", headers: { Authorization: `Bearer ${token}` } })),
  refused: (url) => read(url, { token: "wrong" }),

  left(url) {
    const aborter = new AbortController();
    return readAnswer(url, () => aborter.abort(), { signal: aborter.signal });
  },

  async early(url) {
    await createStream(url, { token });
    return read(url, {}, () => write(url, (answer) => answer.append("Hi")));
  },

  async continued(url) {
    const aborter = new AbortController();
    const end = await write(url, (answer) => answer.write("Hel").then(() => aborter.abort()), { signal: aborter.signal });
    await write(url, (answer) => answer.append(answer.earlier), { again: "continue" });
    return [end, ...(await read(url))];
  },

  async pages(url) {
    await write(url, (answer) => answer.pipe([..."abcd"].map((letter) => letter.repeat(600000))));
    const reader = readStream(url, { token });
    const seen = [];
    for await (const _ of reader) break;
    for await (const text of reader) seen.push(text[0]);
    return seen;
  },

  async many(url) {
    const urls = [..."abc"].map((letter) => url + letter);
    for (const each of urls) await createStream(each, { token });
    const methods = new Set();
    const noting = (to, init) => methods.add(init.method) && (globalThis.streamingFetch ?? fetch)(to, init);
    const reading = urls.map((each) => read(each, { fetch: noting }));
    for (const each of urls) await write(each, (answer) => answer.append(each.slice(-1)));
    hasBatchReads = methods.has("POST");
    return Promise.all(reading);
  },

  async presence() {
    const Pusher = pusherModule.Pusher ?? pusherModule;
    const pusher = new Pusher("app-key", { cluster: "-", wsHost: "127.0.0.1", wsPort: port, forceTLS: false, enabledTransports: ["ws"] });
    const hall = withHistory(withToken(resumable(pusher), () => token).subscribe("presence-hall"), { last: 1 });
    const said = await new Promise((resolve) => hall.bind("say", resolve).bind("pusher:subscription_error", resolve));
    const seen = [hall.members.me?.id, said];
    pusher.disconnect();
    return seen;
  },
};

export async function run(given) {
  ({ token, port } = given);
  const seen = {};
  for (const [name, scenario] of Object.entries(scenarios)) {
    seen[name] = await scenario(`http://127.0.0.1:${port}/streams/app-key/${given.platform}/${name}`);
  }
  return { seen, hasBatchReads, liveModes: [...liveModes] };
}
