// Jobs through Bull or BullMQ. Its argument is JSON with `name`, `port` and `waitaof`.
// For each line with a number of seconds: adds jobs for so long, waits until all are done, and prints their count.
import { createInterface } from "node:readline";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

const CONCURRENCY = 20;
const WAITING_MAX = 1000; // jobs that are added and not done
const PATIENCE_MS = 60_000;
const { name, port, waitaof } = JSON.parse(process.argv[2]);
const redis = { host: "127.0.0.1", port };
let [added, done] = [0, 0];

async function until(condition) {
  for (const deadline = Date.now() + PATIENCE_MS; !condition(); await sleep(5)) {
    if (Date.now() > deadline) throw new Error(`${added} jobs were added, and ${done} done`);
  }
}

// Makes each script of ioredis wait until Valkey's primary and a replica have synced it. WAITAOF blocks its connection,
// so one is in flight at a time, and the scripts that are sent meanwhile share the next.
async function awaitReplicas() {
  const { Redis } = await import("ioredis");
  const { sendCommand } = Redis.prototype;
  const unsent = new Map(); // by connection: the barrier that a script can still join
  const sent = new Map();

  async function sendBarrier(client) {
    await sent.get(client);
    await nextTurn(); // the callers that it has released send their scripts first
    unsent.delete(client);
    sent.set(client, Promise.all([client.call("WAIT", 1, 0), client.call("WAITAOF", 1, 1, 0)]));
    await sent.get(client);
  }

  Redis.prototype.sendCommand = function (command, stream) {
    const reply = sendCommand.call(this, command, stream);
    if (!command.name.startsWith("eval")) return reply;
    if (!unsent.has(this)) unsent.set(this, sendBarrier(this));
    return Promise.all([reply, unsent.get(this)]).then(() => reply);
  };
}

const libraries = {
  async bull() {
    const { default: Queue } = await import("bull");
    const queue = new Queue("load", { redis });
    void queue.on("completed", () => done++).process("job", CONCURRENCY, async () => {});
    return queue;
  },
  async bullmq() {
    const { Queue, Worker } = await import("bullmq");
    new Worker("load", async () => {}, { connection: redis, concurrency: CONCURRENCY }).on("completed", () => done++);
    return new Queue("load", { connection: redis });
  },
};

if (waitaof) await awaitReplicas();
const queue = await libraries[name]();
for await (const line of createInterface({ input: process.stdin })) {
  const [began, before] = [performance.now(), added];
  const seconds = () => (performance.now() - began) / 1000;
  const produce = async () => {
    do {
      await until(() => added - done < WAITING_MAX);
      await queue.add("job", { number: added++ }, { removeOnComplete: true });
    } while (seconds() < Number(line));
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, produce));
  await until(() => done === added);
  console.log(JSON.stringify({ sent: added - before, seconds: seconds() }));
}
process.exit(0);
