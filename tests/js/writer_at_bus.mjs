// writeStream and readStream at a real bus. The arguments are the URL of an app's streams, and its secret.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { PassThrough } from "node:stream";
import { test } from "node:test";
import { createStream, readStream, writeStream } from "riverbus";
import { createToken, stop as stopAnswer } from "riverbus/server";

const [streams, secret] = process.argv.slice(2);
const headers = { Authorization: `Bearer ${secret}` };
const MIB = 2 ** 20;
const BROKEN = new Error("the model has failed");

const scenario = (name, run) => test(name, () => run(streams + randomUUID()));
const write = (url, run, options) => writeStream(url, { secret, ...options }, run);
const stop = (url) => readStream(url, { token: secret }).stop();
const aborted = ({ signal }) => signal.aborted || once(signal, "abort");
const hello = (answer) => answer.pipe(["Hel", "lo"]);

async function* brokenModel() {
  yield* ["H", "el"];
  throw BROKEN;
}

/** Returns the messages, and behind them the end or the error's code. */
async function read(url, options) {
  const reader = readStream(url, { token: secret, ...options });
  const got = [];
  try {
    for await (const message of reader) got.push(message);
    return [...got, reader.end];
  } catch (error) {
    return [...got, `throws ${error.code}`];
  }
}

async function dieAfterHel(url, signal, options) {
  const script = `import { writeStream } from "riverbus/server";
    await writeStream("${url}", ${JSON.stringify({ secret, ...options })}, async (answer) => {
      await answer.write("Hel");
      await new Promise(() => process.kill(process.pid, "${signal}"));
    });`;
  await once(spawn(process.execPath, ["--input-type=module", "--eval", script], { stdio: "inherit" }), "exit");
}

scenario("a killed writer's job is refused or restarts, and a finished one starts no model", async (url) => {
  await createStream(url, { secret });
  const shown = [];
  const reader = readStream(url, { token: secret, onRestart: () => shown.push("restart") });
  const messages = reader[Symbol.asyncIterator]();
  const [first] = await Promise.all([messages.next(), dieAfterHel(url, "SIGKILL", { lease: 600 })]);
  await assert.rejects(write(url, assert.fail), { code: "taken", message: /"restart" or "continue"/ });
  await write(url, hello, { again: "restart" });
  for await (const message of messages) shown.push(message);
  assert.deepEqual([first.value, ...shown, reader.attempt, reader.end], ["Hel", "restart", "Hel", "lo", 2, "complete"]);
  await createStream(url, { secret });
  assert.equal((await write(url, assert.fail, { again: "restart" })).end, "complete");
});

scenario("readers learn of a model that throws, and the next attempt continues", async (url) => {
  await assert.rejects(write(url, (answer) => answer.pipe(brokenModel())), BROKEN);
  assert.deepEqual(await read(url), ["H", "el", "throws failed"]);
  assert.deepEqual(await read(url, { last: 0 }), ["throws failed"]);
  await assert.rejects(write(url, assert.fail), { code: "taken" });
  await write(url, (answer) => answer.append(answer.earlier), { again: "continue" });
  assert.deepEqual(await read(url), ["H", "el", ["H", "el"], "complete"]);
});

scenario("readers learn of a writer that SIGTERM has ended", async (url) => {
  await dieAfterHel(url, "SIGTERM", { lease: 1 });
  assert.equal((await read(url)).at(-1), "throws abandoned");
});

scenario("a Stop reaches a writer that waits, and cancels its model", async (url) => {
  let isCancelled = false;
  const model = new ReadableStream({ pull: () => stop(url), cancel: () => (isCancelled = true) }, { highWaterMark: 0 });
  const { isStopped } = await write(url, (answer) => answer.write("Hel").then(() => answer.pipe(model)));
  assert(isStopped && isCancelled);
  assert.deepEqual(await read(url), ["Hel", "stopped"]);
});

scenario("a writer that waits learns that its stream is gone, or another's", async (url) => {
  const losses = { absent: () => fetch(url, { method: "DELETE", headers }), superseded: () => write(url, hello, { again: "restart" }) };
  for (const [code, lose] of Object.entries(losses)) {
    await assert.rejects(write(url, (answer) => lose().then(() => aborted(answer))), { code });
  }
});

scenario("a signal cancels an answer behind its messages", async (url) => {
  const aborter = new AbortController();
  const run = (answer) => hello(answer).then(() => aborter.abort());
  await assert.rejects(write(url, run, { signal: aborter.signal }), { name: "AbortError" });
  assert.deepEqual(await read(url), ["Hel", "lo", "throws cancelled"]);
});

scenario("any JSON value is one message", async (url) => {
  const messages = ["\ud83d", "\ude42", "", null, [], [[1], 2], 0, "\0\r\n", "é".repeat(4 * MIB - 1), false];
  await write(url, (answer) => void answer.pipe(messages));
  assert.deepEqual(await read(url), [...messages, "complete"]);
});

scenario("an append that fails unobserved fails the answer", async (url) => {
  const tooDeep = JSON.parse("[".repeat(300) + "]".repeat(300));
  for (const bad of [undefined, 1n, Buffer.from("a"), "a".repeat(8 * MIB - 1), tooDeep]) {
    const run = (answer) => answer.write("Hel").then(() => void answer.append(bad));
    await assert.rejects(write(url, run, { again: "restart" }), /a message|BigInt/);
    assert.deepEqual(await read(url), ["Hel", "throws failed"]);
  }
});

scenario("lost replies store nothing twice, and readers begin at the ids", async (url) => {
  let count = 0;
  async function lossy(address, init) {
    const response = await fetch(address, init);
    const isLost = init.headers["Stream-Writer"] !== "renew" && count++ % 2 === 0;
    return isLost ? new Response("", { status: 502 }) : response;
  }
  let ids;
  const token = () => createToken(secret, { write: "*" });
  await writeStream(url, { token, fetch: lossy }, async (answer) => (ids = await Promise.all([1, 2, 3].map(answer.write))));
  assert.deepEqual(await read(url, { from: ids[1] }), [2, 3, "complete"]);
  const events = await (await fetch(`${url}?offset=-1&live=sse`, { headers })).text();
  assert.deepEqual(await read(url, { since: /id: (.+\.end)/.exec(events)[1] }), ["complete"]);
});

scenario("a proxy that removes Stream-Writer and a wrong secret are named", async (url) => {
  const proxy = (address, { headers: { "Stream-Writer": _, ...headers }, ...init }) => fetch(address, { ...init, headers });
  await assert.rejects(write(url, assert.fail, { fetch: proxy }), { code: "unsupported", message: /Stream-Writer/ });
  await assert.rejects(write(url, assert.fail, { secret: "wrong" }), { code: "refused", status: 401 });
});

scenario("a repeated step replaces only what came from there on, also for a live reader", async (url) => {
  await createStream(url, { secret });
  const shown = [];
  const messages = readStream(url, { token: secret, onRestart: () => shown.push("restart") })[Symbol.asyncIterator]();
  const show = async () => shown.push((await messages.next()).value);
  let halfId;
  async function first(answer) {
    answer.step("plan");
    answer.append("plan");
    await show();
    answer.step("reply");
    halfId = await answer.write("half");
    await show();
    throw BROKEN;
  }
  async function second(answer) {
    assert.deepEqual(answer.earlier, ["plan"]);
    await show();
    await answer.step("reply");
    await answer.append("whole");
    await show();
    answer.step("last");
  }
  await assert.rejects(write(url, first, { retryWithin: 600 }), BROKEN);
  await write(url, second, { again: "continue", fromStep: "reply" });
  for await (const message of messages) shown.push(message);
  assert.deepEqual(shown, ["plan", "half", "restart", "plan", "whole"]);
  assert.match((await read(url, { since: halfId })).join(), /^throws/);
});

scenario("a step with a bad or a used name fails the answer", async (url) => {
  for (const name of ["", " a", 1, "used"]) {
    const run = (answer) => void [answer.step("used"), answer.append(1), answer.step(name)];
    await assert.rejects(write(url, run, { again: "restart" }), /step.* must/);
    assert.deepEqual(await read(url), [1, "throws failed"]);
  }
});

scenario("a job writes neither an absent answer nor one that was stopped before it", async (url) => {
  await stopAnswer(url, { secret });
  await assert.rejects(write(url, assert.fail, { create: false }), { code: "absent" });
  await createStream(url, { secret });
  await stopAnswer(url, { secret });
  assert.equal((await write(url, assert.fail, { create: false })).end, "stopped");
  assert.deepEqual(await read(url), ["stopped"]);
});

scenario("a Stop ends the connections of silent models", async (url) => {
  const ofNode = new PassThrough();
  const ofSdk = {
    controller: new AbortController(),
    async *[Symbol.asyncIterator]() { // oxlint-disable-line require-yield
      await aborted(this.controller);
    },
  };
  await write(url, (answer) => Promise.all([answer.pipe(ofNode), answer.pipe(ofSdk), stop(url)]));
  assert(ofNode.destroyed && ofSdk.controller.signal.aborted);
});

const ignore = () => {};
const nextTurn = () => new Promise(setImmediate);

for (const [when, goOn] of Object.entries({ before: nextTurn, after: ignore })) {
  const leavePipe = (url, leave) =>
    write(url, (answer) => {
      leave(answer.pipe(brokenModel()), answer);
      return goOn();
    }, { again: "restart" });

  scenario(`a pipe that fails ${when} the function returns fails the answer`, async (url) => {
    await assert.rejects(leavePipe(url, ignore), BROKEN);
    assert.deepEqual(await read(url), ["H", "el", "throws failed"]);
  });

  for (const leave of [(piping) => piping.catch(ignore), (piping) => piping.then(ignore).finally(ignore).catch(ignore)]) {
    scenario(`${leave} handles a failure ${when} the function returns`, async (url) => {
      await leavePipe(url, leave);
      assert.deepEqual(await read(url), ["H", "el", "complete"]);
    });
  }

  scenario(`a handler pipes a fallback for a failure ${when} the function returns`, async (url) => {
    await leavePipe(url, (piping, answer) => piping.catch(() => nextTurn().then(() => void answer.pipe(["l", "o"]))));
    assert.deepEqual(await read(url), ["H", "el", "l", "o", "complete"]);
  });
}

scenario("a pipe's error that is thrown again, or dropped by a race, fails the answer", async (url) => {
  async function* failingLater() {
    await nextTurn();
    yield* brokenModel();
  }
  for (const leave of [(piping) => void piping.catch((error) => Promise.reject(error)), (piping) => Promise.race([piping, 0])]) {
    await assert.rejects(write(url, (answer) => leave(answer.pipe(failingLater())), { again: "restart" }), BROKEN);
    assert.deepEqual(await read(url), ["H", "el", "throws failed"]);
  }
});

scenario("the error of an awaited pipe is the function's to handle", async (url) => {
  await write(url, async (answer) => {
    await assert.rejects(async () => await answer.pipe(brokenModel()), BROKEN);
    await answer.pipe(brokenModel()).catch(() => answer.append("lo"));
  });
  assert.deepEqual(await read(url), ["H", "el", "H", "el", "lo", "complete"]);
});

scenario("a writer whose end was stored knows so, though its reply was an error", async (url) => {
  async function refusing(address, init) {
    const response = await fetch(address, init);
    return init.headers["Writer-End"] === "complete" ? new Response("", { status: 403 }) : response;
  }
  assert.equal((await write(url, hello, { fetch: refusing })).end, "complete");
});
