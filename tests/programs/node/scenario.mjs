// The frame of every scenario. scenario.py describes its input and output.
import { setTimeout as sleep } from "node:timers/promises";

const WRITES_MAX = 3000;
const PAUSE_MS = 100;
const PATIENCE_MS = 60_000 * Number(process.env.TEST_SLOWNESS ?? 1);

export const given = JSON.parse(process.argv[2]);
const address = (port) => ({ host: "127.0.0.1", port });
export const redis = given.sentinels ? { sentinels: given.sentinels.map(address), name: "mymaster" } : address(given.port);

export const log = (error) => console.error(String(error));
process.on("unhandledRejection", log); // moleculer-channels and Bull leave some errors of a failover unhandled

// Gives up silently: the caller's next check says what is missing.
export async function until(condition) {
  const deadline = Date.now() + PATIENCE_MS;
  while (Date.now() < deadline && !(await Promise.resolve().then(condition).catch(log))) await sleep(PAUSE_MS);
}

// `write` rejects unless its number was acknowledged. `read` returns the numbers that each place has.
export async function run({ write, read, check }) {
  const acknowledged = [];
  process.stdin.resume();
  for (let number = 0; number < WRITES_MAX && !process.stdin.readableEnded; number++) {
    await write(number).then(() => {
      acknowledged.push(number);
      console.log(`acknowledged ${number}`);
    }, log);
    await sleep(PAUSE_MS);
  }
  let found;
  await until(async () => {
    found = await read();
    return Object.values(found).every((numbers) => acknowledged.every((number) => numbers.includes(number)));
  });
  console.log(`found ${JSON.stringify(found)}`);
  await check?.(acknowledged);
  process.stdout.write("", () => process.exit(0));
}
