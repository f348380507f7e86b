// assistant-stream's resumable streams: one reader follows a response, and another replays it afterwards.
import assert from "node:assert/strict";
import { createIoredisResumableStreamStore } from "assistant-stream/resumable/ioredis";
import Redis from "ioredis";
import { log, redis, run } from "./scenario.mjs";

const RESUMES_MAX = 100;
const [producer, consumer] = [0, 1].map(() => createIoredisResumableStreamStore(new Redis(redis).on("error", log)));
assert.equal(await producer.acquire("response"), "producer");
assert.equal(await consumer.acquire("response"), "consumer");

async function follow(numbers) {
  let cursor = "";
  for (let resumes = 0; resumes < RESUMES_MAX; resumes++) {
    try {
      for await (const entry of consumer.read("response", cursor, new AbortController().signal)) {
        numbers.push(Number(Buffer.from(entry.chunk).toString()));
        cursor = entry.cursor;
      }
      return numbers;
    } catch (error) {
      log(error);
    }
  }
  assert.fail("the stream can't be read");
}

const live = [];
const following = follow(live);

await run({
  write: (number) => producer.append("response", Buffer.from(String(number))),
  read: () => ({ live }),
  async check() {
    await producer.finalize("response", "done");
    assert.deepEqual(await follow([]), await following);
    assert.equal(await consumer.status("response"), "done");
    await producer.delete("response");
    assert.equal(await consumer.status("response"), "missing");
  },
});
