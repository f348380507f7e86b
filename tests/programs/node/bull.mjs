// A Bull or BullMQ queue with plain, delayed, prioritised and retried jobs.
import assert from "node:assert/strict";
import { given, log, redis, run, until } from "./scenario.mjs";

const KINDS = [{}, { delay: 300 }, { priority: 2 }, { backoff: { type: "fixed", delay: 100 } }];
// A job whose delivery was lost with a node is retried as a stalled one, by default after a minute.
const STALLS = { lockDuration: 3000, stalledInterval: 1000, maxStalledCount: 100 };
const prefix = `{${given.name}}`;

async function work(job) {
  if (job.opts.backoff && job.attemptsMade === 0) throw new Error("the first attempt fails");
  return job.data;
}

const libraries = {
  async bull(name) {
    const { default: Queue } = await import("bull");
    const queue = new Queue(name, { redis, prefix, settings: { ...STALLS, guardInterval: 1000, retryProcessDelay: 500 } });
    return [queue.on("error", log), (handler, concurrency) => void queue.process("job", concurrency, handler)];
  },
  async bullmq(name) {
    const { Queue, Worker } = await import("bullmq");
    const options = { connection: redis, prefix, ...STALLS, runRetryDelay: 500 };
    const start = (handler, concurrency) => new Worker(name, handler, { ...options, concurrency }).on("error", log);
    return [new Queue(name, options).on("error", log), start];
  },
};

// Both promote up to 1,000 due jobs in one script. If that is refused, the queue is stuck for good.
async function checkManyDueJobs() {
  const [queue, start] = await libraries[given.name]("many");
  const job = (_, number) => ({ name: "job", data: {}, opts: { delay: 1, timestamp: Date.now() - 1000, priority: number % 2 } });
  await queue.addBulk(Array.from({ length: 1000 }, job));
  assert.equal(await queue.getDelayedCount(), 1000);
  start(() => new Promise(() => {}), 1);
  await until(async () => (await queue.getDelayedCount()) === 0);
  const { delayed, waiting, active, prioritized = 0 } = await queue.getJobCounts();
  assert.deepEqual([delayed, waiting + active + prioritized], [0, 1000]);
}

const [queue, start] = await libraries[given.name]("jobs");
start(work, 4);

await run({
  write: (number) => queue.add("job", { number }, { attempts: 10, ...KINDS[number % KINDS.length] }),
  read: async () => ({ completed: (await queue.getCompleted()).map((job) => job.returnvalue.number) }),
  async check() {
    const jobs = await queue.getCompleted();
    assert(jobs.some((job) => job.stacktrace.length > 0), "no job was retried");
    assert(jobs.every((job) => job.finishedOn >= job.timestamp + (KINDS[job.data.number % KINDS.length].delay ?? 0)));
    await queue.pause();
    const held = await queue.add("job", {});
    assert.equal(await held.isCompleted(), false);
    await queue.resume();
    await until(() => held.isCompleted());
    assert(await held.isCompleted());
    await checkManyDueJobs();
  },
});
