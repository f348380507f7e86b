// ioredis and node-redis while nodes die: see tests/clients/apps/failover.py, which does the same.
import Redis, { Cluster } from "ioredis";
import { createClient, createCluster, createSentinel } from "redis";
import { setTimeout as after } from "node:timers/promises";

const [role, library, mode, addresses] = process.argv.slice(2);
const places = addresses.split(",").map((each) => {
  const [host, port] = each.split(":");
  return { host, port: Number(port) };
});
const [channel, master, name] = [process.env.CHANNEL, "mymaster", `durable:${process.env.CHANNEL}`];
const password = process.env.PASSWORD; // of the master only
const say = (...words) => process.stdout.write(`${words.join(" ").replaceAll("\n", " ")}\n`);

function ioredis(named) {
  const options = { ...named, connectTimeout: 1000, socketTimeout: 3000, disconnectTimeout: 100 };
  if (mode === "sentinel") {
    const watching = { failoverDetector: true, sentinelCommandTimeout: 500 };
    return new Redis({ sentinels: places, name: master, password, ...watching, ...options });
  }
  if (mode === "cluster") return new Cluster(places, { slotsRefreshInterval: 1000, redisOptions: options });
  return new Redis({ ...places[0], ...named });
}

function nodeRedis(named) {
  const socket = { connectTimeout: 1000, socketTimeout: 3000 };
  const options = { ...named, pingInterval: 1000, socket: { ...socket, reconnectStrategy: 100 } };
  if (mode === "sentinel") {
    const sentinelClientOptions = { pingInterval: 1000, socket };
    const nodeClientOptions = { password, ...options };
    return createSentinel({ name: master, sentinelRootNodes: places, nodeClientOptions, sentinelClientOptions });
  }
  const urls = places.map(({ host, port }) => ({ url: `redis://${host}:${port}` }));
  if (mode === "cluster") {
    return createCluster({ rootNodes: urls, defaults: options, topologyRefreshOnReconnectionAttemptStrategy: 200 });
  }
  return createClient({ ...urls[0], ...options });
}

async function connect(isNamed) {
  const client =
    library === "ioredis" ? ioredis(isNamed ? { connectionName: name } : {}) : nodeRedis(isNamed ? { name } : {});
  client.on("error", () => {});
  if (library !== "ioredis") await client.connect();
  return client;
}

if (role === "publish") {
  const client = await connect(false);
  for (let number = 1; ; number++) {
    try {
      await client.publish(channel, `${number}`);
      say("ok", number);
    } catch (error) {
      say("failed", number, error);
    }
    await after(10);
  }
} else {
  const client = await connect(true);
  if (library === "ioredis") {
    client.on("message", (_, text) => say("got", text));
    await client.subscribe(channel);
  } else {
    await client.subscribe(channel, (text) => say("got", text));
  }
  say("subscribed");
}
