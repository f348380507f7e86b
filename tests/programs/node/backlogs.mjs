// Backlogs of BullMQ and Bull that one script has to move. Prints `found` and what it counts.
import { given, redis, until } from "./scenario.mjs";

const jobs = (count, opts) => Array.from({ length: count }, () => ({ name: "job", data: {}, opts }));

const backlogs = {
  // The script that finishes one job also removes all but 100 of those that are kept.
  async bullmq() {
    const { Queue, Worker } = await import("bullmq");
    const queue = new Queue("kept", { connection: redis });
    const lockDuration = 600_000; // on a busy machine, the other programs' backlogs can take longer than the default
    new Worker("kept", async (job) => job.data.text?.length, { connection: redis, concurrency: 100, lockDuration });
    await queue.addBulk(jobs(2500));
    await until(async () => (await queue.getCompletedCount()) === 2500);
    const kept = await queue.getCompletedCount();
    const large = await queue.add("job", { text: "x".repeat(10_000_000) }, { removeOnComplete: 100 });
    await until(() => large.isCompleted());
    return { kept, left: await queue.getCompletedCount(), large: (await queue.getJob(large.id)).returnvalue };
  },
  // addBulk is one transaction with a script for each job.
  async bull() {
    const { default: Queue } = await import("bull");
    const queue = new Queue("bulk", { redis });
    await queue.addBulk(jobs(5000));
    const added = await queue.getWaitingCount();
    await queue.obliterate();
    return { added, left: await queue.getWaitingCount() };
  },
};

process.stdout.write(`found ${JSON.stringify(await backlogs[given.name]())}\n`, () => process.exit(0));
