// moleculer-channels with two consumer groups, retries and a dead-letter queue.
import assert from "node:assert/strict";
import channels from "@moleculer/channels";
import moleculer from "moleculer";
import { redis, run, until } from "./scenario.mjs";

// A message whose delivery was lost with a node is claimed after `minIdleTime`, by default an hour.
const consumerOptions = { minIdleTime: 1000, claimInterval: 300 };
const adapter = { type: "Redis", options: { redis: { ...redis, consumerOptions }, maxInFlight: 20, maxRetries: 100 } };
const broker = new moleculer.ServiceBroker({ logLevel: "error", middlewares: [channels.Middleware({ adapter })] });
const found = { billing: [], shipping: [] };
const tried = new Set();
const dead = [];

async function ship({ number }) {
  if (number % 5 === 0 && !tried.has(number)) {
    tried.add(number);
    throw new Error("the first attempt fails");
  }
  found.shipping.push(number);
}

broker.createService({ name: "billing", channels: { orders: async ({ number }) => found.billing.push(number) } });
broker.createService({
  name: "shipping",
  channels: {
    orders: ship,
    returns: { maxRetries: 2, deadLettering: { enabled: true, queueName: "dead" }, handler: async () => assert.fail() },
    dead: async (message) => dead.push(message),
  },
});
await broker.start();

await run({
  write: (number) => broker.sendToChannel("orders", { number }),
  read: () => found,
  async check() {
    await broker.sendToChannel("returns", { parcel: 1 });
    await until(() => dead.length);
    assert.deepEqual(dead[0], { parcel: 1 });
  },
});
