// A user of the recipe's Laravel project, with its page. Arguments: its URL, the SQL dialect, a node's HTTP port.
import assert from "node:assert/strict";
import Echo from "laravel-echo";
import Pusher from "pusher-js";
import { until } from "./until.mjs";

const [site, dialect, wsPort] = process.argv.slice(2);
const plainFetch = fetch;
await until(() => fetch(`${site}/test/csrf`).catch(() => false));
const login = await fetch(`${site}/test/login/1`, { redirect: "manual" });
const headers = { cookie: login.headers.getSetCookie().map((each) => each.split(";")[0]).join("; ") };
globalThis.fetch = (path, init) => plainFetch(site + path, { ...init, headers: { ...headers, ...init?.headers } });
const get = async (path) => (await fetch(path)).json();
const post = (path, init) => fetch(path, { method: "POST", ...init });
[headers["X-CSRF-TOKEN"]] = await get("/test/csrf");

async function customHandler({ socketId, channelName }, done) {
  const body = new URLSearchParams({ socket_id: socketId, channel_name: channelName });
  done(null, await (await post("/broadcasting/auth", { body })).json());
}
const address = { key: "app-key", wsHost: "127.0.0.1", wsPort, forceTLS: false, enabledTransports: ["ws"] };
const connect = () => new Echo({ broadcaster: "reverb", Pusher, ...address, withoutInterceptors: true, channelAuthorization: { customHandler } });

await until(async () => (await get("/stock")).position.outbox);
let shown;
console.log = (_, amount) => (shown = amount);
globalThis.Echo = connect();
await import("./resources/js/app.js");
const sender = connect();
const heard = [];
const channel = sender.private("stock").listen("Sold", (data) => heard.push(data));
await until(() => shown === 100 && channel.subscription.subscribed);

assert.equal((await post("/test/undone")).status, 409);
await post("/test/others", { headers: { "X-Socket-ID": sender.socketId() } });
await post("/sell");
await until(() => shown === 89 && heard.length);
assert.deepEqual(heard, [{ afterCommit: true, amount: 1 }]);
assert.equal((await get("/test/overtaken")).state, 89);
assert.equal((await get("/stock")).state, 0);

const afterRewrite = { postgresql: /stock changed/, mysql: /1412/, sqlite: /^7$/ }[dialect];
for (const method of ["value", "sole"]) assert.match(await (await fetch(`/test/rewritten/${method}`)).text(), afterRewrite);
if (dialect === "mysql") assert.match(await (await fetch("/test/swapped")).text(), /changed during the snapshot/);
assert.equal((await get("/stock")).state, 7);
process.exit(0);
