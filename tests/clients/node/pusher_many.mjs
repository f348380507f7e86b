// pusher-js with one channel more than its app allows, of each kind. It reconnects, and gets an event in each channel.
import { tell, until, named } from "./outcome.mjs";
import { NODES, backend, heard, load, open } from "./pusher_world.mjs";

const most = Number(process.argv[2]);
const server = backend(NODES[0]);
const LARGE = '"'.repeat(8 * 1024 - 20); // each has a backslash in the member's 16 KiB, and three on the wire

function connect(info) {
  const customHandler = ({ socketId, channelName }, done) => {
    const member = channelName.startsWith("presence-") ? { user_id: "ann", user_info: info } : undefined;
    done(null, server.authorizeChannel(socketId, channelName, member));
  };
  return open(load(8), NODES[0], { channelAuthorization: { customHandler } });
}

async function story(kind) {
  const page = connect({ name: "Ann" });
  const [subscribed, refused, events] = [new Set(), new Map(), new Set()];
  for (let number = 0; number <= most; number++) {
    const name = named(`${kind}-row.${number}`);
    page
      .subscribe(name)
      .bind("pusher:subscription_succeeded", () => subscribed.add(name))
      .bind("pusher:subscription_error", ({ error }) => refused.set(name, error))
      .bind("changed", () => events.add(name));
  }
  await until(() => subscribed.size + refused.size > most);
  const outcome = { subscribed: subscribed.size, refused: [...refused.values()] };
  for (const name of refused.keys()) page.unsubscribe(name);
  const names = [...subscribed];
  page.disconnect();
  await until(() => page.connection.state === "disconnected");
  subscribed.clear();
  refused.clear();
  page.connect();
  await until(() => subscribed.size + refused.size >= names.length);
  for (let at = 0; at < names.length; at += 100) await server.trigger(names.slice(at, at + 100), "changed", {});
  await until(() => events.size >= subscribed.size);
  page.disconnect();
  return { ...outcome, again: subscribed.size, heard: events.size };
}

await tell(async () => {
  const outcome = {};
  for (const kind of ["public", "private", "presence"]) outcome[kind] = await story(kind);
  const members = await heard(connect(LARGE).subscribe(named("presence-large")), "pusher:subscription_succeeded");
  return { ...outcome, hasWholeInfo: members.get("ann").info === LARGE };
});
