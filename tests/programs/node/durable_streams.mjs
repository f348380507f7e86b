// The official client of Durable Streams: an IdempotentProducer, and a live reader of each kind.
import assert from "node:assert/strict";
import { DurableStream, IdempotentProducer, createFetchWithBackoff, stream } from "@durable-streams/client";
import { given, run } from "./scenario.mjs";
import { countingAttempts, readUrl, writeHeaders, writeUrl } from "./streams.mjs";

const attempts = countingAttempts((message) => message);
const handle = await DurableStream.create({ url: writeUrl, headers: writeHeaders, contentType: "application/json" });
let failure;
const producer = new IdempotentProducer(handle, given.name, {
  fetch: createFetchWithBackoff(fetch), // by default it never sends a batch again
  maxInFlight: 1, // that fetch throws at the 409 with which a batch learns that it has overtaken another
  onError: (error) => (failure = error), // flush() resolves even then
});

async function follow(live, numbers) {
  for await (const number of (await stream({ url: readUrl, live })).jsonStream()) numbers.push(number);
}

const places = { sse: [], "long-poll": [] };
const following = Promise.all(Object.entries(places).map(([live, numbers]) => follow(live, numbers)));

await run({
  async write(number) {
    producer.append(JSON.stringify(number));
    await producer.flush();
    assert.ifError(failure);
  },
  read: () => places,
  async check() {
    await producer.close();
    await following;
    const replayed = await (await stream({ url: readUrl, live: false })).json();
    for (const numbers of Object.values(places)) assert.deepEqual(numbers, replayed);
    console.log(`attempts ${JSON.stringify(attempts)}`);
  },
});
