// Calls Pusher's library for Node.js. Each line of input is a call's name and arguments, and each of output its result.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const [library, port] = process.argv.slice(2);
const Pusher = createRequire(import.meta.url)(library);
const pusher = new Pusher({ appId: "1", key: "app-key", secret: "app-secret", host: "127.0.0.1", port });
const json = (response) => response.json();
const calls = {
  authorize: (socket, channel) => pusher.authorizeChannel(socket, channel),
  join: (socket, channel, user_id) => pusher.authorizeChannel(socket, channel, { user_id }),
  trigger: (channels, number) => pusher.trigger(channels, "number", number, { idempotency_key: `n${number}` }).then(json),
  get: (path, params) => pusher.get({ path, params }).then(json),
  post: (path) => pusher.post({ path, body: {} }).then(json),
  ban: (user) => pusher.terminateUserConnections(user).then(json),
};
for await (const line of createInterface({ input: process.stdin })) {
  const [name, given] = JSON.parse(line);
  try {
    console.log(JSON.stringify([200, await calls[name](...given)]));
  } catch (error) {
    console.log(JSON.stringify([error.status, error.body ?? error.message]));
  }
}
