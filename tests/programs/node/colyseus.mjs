// Colyseus' presence, as two game servers share it.
import assert from "node:assert/strict";
import { RedisPresence } from "@colyseus/redis-presence";
import { redis, run, until } from "./scenario.mjs";

const [one, other] = [new RedisPresence(redis), new RedisPresence(redis)];
const heard = [];
await other.subscribe("lobby", (message) => heard.push(message));

await run({
  async write(number) {
    await one.hset("rooms", `room-${number}`, number);
    assert.ifError(await one.sadd("players", number)); // it resolves with its error
    await one.rpush("waiting", number);
    await one.hincrbyex("seats", "taken", 1, 3600);
  },
  read: async () => ({
    hash: Object.values(await other.hgetall("rooms")).map(Number),
    set: (await other.smembers("players")).map(Number),
  }),
  async check(acknowledged) {
    assert(Number(await other.hget("seats", "taken")) >= acknowledged.length);
    const [, last] = await other.brpop("waiting", 5);
    const others = await Promise.all(Array.from({ length: await other.llen("waiting") }, () => other.lpop("waiting")));
    const popped = new Set([...others, last].map(Number));
    assert.deepEqual([...popped].filter((number) => acknowledged.includes(number)), acknowledged);
    assert(await other.hdel("rooms", `room-${acknowledged[0]}`));
    assert.equal(await other.srem("players", acknowledged[0]), 1);
    assert.equal(await one.sismember("players", acknowledged[0]), 0);
    await until(() => one.publish("lobby", "still here").then(() => heard.length));
    assert.equal(heard[0], "still here");
    assert.deepEqual(await one.channels("lobb*"), ["lobby"]);
  },
});
