// Takes the official client of Durable Streams to each limit of a stream. Prints how each case ends, as JSON.
import { DurableStream, IdempotentProducer } from "@durable-streams/client";

const MIB = 1024 * 1024;
const text = (size) => JSON.stringify("x".repeat(size));
const stored = async (handle) => {
  await handle.close();
  let count = 0;
  for await (const _ of (await handle.stream()).jsonStream()) count += 1;
  return `${count} stored`;
};

// Returns a function that appends messages, waits for them, and throws the producer's first error.
function producerOf(handle, id = "writer") {
  const errors = [];
  const producer = new IdempotentProducer(handle, id, { onError: (error) => errors.push(error) });
  return async (messages) => {
    for (const message of messages) producer.append(message);
    await producer.flush();
    if (errors.length) throw errors[0];
  };
}

async function* chunks(count, size) {
  for (let at = 0; at < count; at++) yield " ".repeat(size);
  yield "1";
}

const CASES = {
  async manyProducers(handle) {
    const first = producerOf(handle);
    await first(["1"]);
    await Promise.all(Array.from({ length: 100 }, (_, at) => producerOf(handle, `other-${at}`)(["1"])));
    await first(["1"]);
    await producerOf(handle)(["1"]); // repeats the first request
  },
  async closedByAnother(handle) {
    const write = producerOf(handle);
    await write(["1"]);
    await handle.close();
    await write(["1"]);
  },
  async batchesAfterARefusedOne(handle) {
    const write = producerOf(handle);
    await write([text(9 * MIB)]).catch(() => {});
    for (let at = 0; at < 20; at++) await write(["1"]).catch(() => {});
    await write(["1"]);
  },
  manySmallMessages: (handle) => producerOf(handle)(Array(70_000).fill("1")),
  tooManyMessages: (handle) => producerOf(handle)(Array(300_000).fill("1")),
  longProducerId: (handle) => producerOf(handle, "p".repeat(257))(["1"]),
  largeBody: (handle) => handle.append(text(16 * MIB)),
  largeUpload: (handle) => handle.appendStream(chunks(16, MIB)),
  manyChunks: (handle) => handle.appendStream(chunks(3000, 1)),
  deepJson: (handle) => handle.append("[".repeat(300) + "]".repeat(300)),
  largeHead: (handle) => handle.append("1", { seq: "1".repeat(20_000) }),
};

const outcomes = {};
for (const [name, play] of Object.entries(CASES)) {
  console.error(name);
  const handle = await DurableStream.create({ url: `${process.env.STREAMS_URL}/${name}`, contentType: "application/json" });
  outcomes[name] = await play(handle).then(() => stored(handle), (error) => error.status ?? error.name);
}
process.stdout.write(JSON.stringify(outcomes), () => process.exit(0));
