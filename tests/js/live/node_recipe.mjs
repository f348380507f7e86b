// Pages that open while the recipe's backend sells. The arguments are the database's URL and a node's HTTP port.
import assert from "node:assert/strict";
import pg from "pg";
import { live } from "riverbus";
import { send, snapshot, transaction } from "./outbox.mjs";
import { loadStock, sell } from "./stock.mjs";
import { until } from "./until.mjs";

const [connectionString, port] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString });
const pages = [];
let applied = 0;

function open() {
  const page = {};
  page.view = live({ url: `http://127.0.0.1:${port}/sse/app-key` }, "stock", {
    load: () => loadStock(pool),
    apply(amount, _, sold) {
      applied++;
      return amount - sold.amount;
    },
    show: (amount) => (page.amount = amount),
    onStatus: (status) => Object.assign(page, status),
  });
  pages.push(page);
}
const allShow = (amount) => until(() => pages.every((page) => page.isCurrent && page.amount === amount));

await until(async () => (await loadStock(pool)).position.outbox);
open();
await allShow(100);
const undone = transaction(pool, async (client) => {
  await send(client, "stock", "sold", { amount: 1000 });
  await send(client, "no channel", "sold", {});
});
await assert.rejects(undone, /channel_must_be/);
for (let round = 0; round < 20; round++) {
  open();
  await Promise.all([sell(pool, 1), sell(pool, 2)]);
}
await allShow(40);

const { state } = await snapshot(pool, "stock", (client) => sell(pool, 1).then(() => client.query("SELECT amount FROM stock")));
assert.deepEqual(state.rows, [{ amount: 40 }]);
await allShow(39);
assert(applied >= pages.length);
for (const page of pages) page.view.close();

const afterRewrite = (type, read) =>
  snapshot(pool, "stock", async (client) => {
    await pool.query(`ALTER TABLE stock ALTER amount TYPE ${type}`);
    return read((await client.query("SELECT amount FROM stock")).rows);
  });
await assert.rejects(afterRewrite("bigint", (rows) => rows), /stock changed/);
await assert.rejects(afterRewrite("integer", (rows) => rows[0].amount), /stock changed/);
await assert.rejects(snapshot(pool, "stock", (client) => client.query("SELECT 1 / 0")), /division by zero/);
assert.equal((await loadStock(pool)).state, 39);
await pool.end();
