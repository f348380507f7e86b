// A backend with Pusher's library for Node.js. See test_pusher_libraries.py, which says what it is told.
import { setTimeout as after } from "node:timers/promises";
import Pusher from "pusher";

const [host, port] = process.env.EDGE.split(":");
const socketId = process.env.SOCKET_ID;
const [chat, secret, sealed, room] = process.env.CHANNELS.split(",");
const client = (appSecret) =>
  new Pusher({
    appId: "1", key: "app-key", secret: appSecret, host, port,
    encryptionMasterKeyBase64: Buffer.alloc(32, 7).toString("base64"),
  });
const tell = (outcome) => console.log(JSON.stringify(outcome));

const app = client("app-secret");
const ask = async (path, params) => (await app.get({ path, params })).json();
const read = ({ key, signature, body: rawBody }) => {
  const headers = { "x-pusher-key": key, "x-pusher-signature": signature, "content-type": "application/json" };
  const hook = app.webhook({ headers, rawBody });
  return hook.isValid() ? hook.getEvents() : null;
};
tell([
  ...[secret, sealed].map((channel) => app.authorizeChannel(socketId, channel)),
  app.authorizeChannel(socketId, room, { user_id: "ann" }),
  app.authenticateUser(socketId, { id: "ann" }),
]);
for (const channel of [secret, sealed, room]) while (!(await ask(`/channels/${channel}`)).occupied) await after(10);
for (const _ of ["once", "again"]) await app.trigger(chat, "news", { text: "hällo" }, { idempotency_key: chat });
await app.trigger([chat, secret], "not for this page", "x", { socket_id: socketId });
await app.triggerBatch([
  { channel: chat, name: "one", data: "1" },
  { channel: secret, name: "two", data: [2] },
]);
await app.trigger(sealed, "sealed", { text: "only pages read this" });
tell({
  channels: Object.keys((await ask("/channels", { filter_by_prefix: secret })).channels),
  channel: await ask(`/channels/${chat}`, { info: "subscription_count" }),
  users: (await ask(`/channels/${room}/users`)).users,
  "wrong secret": await client("another").trigger(chat, "news", "x").catch((error) => error.status),
  hooks: JSON.parse(process.env.HOOKS).map(read),
});
await app.terminateUserConnections("ann");
