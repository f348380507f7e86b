// Clients with resume.js that begin with history, at each of EDGE_URLS. The channels have the events 0 to 299 already.
// A client's connection breaks in the middle of its history, and again after it. The outcome is what each one has heard.
import EchoModule from "laravel-echo";
import { tell, until } from "./outcome.mjs";
import { NODES, VERSIONS, backend, heard, load, open } from "./pusher_world.mjs";

const Echo = EchoModule.default ?? EchoModule;
const [idOf199] = process.argv.slice(2);
const script = await (await fetch(new URL("/resume.js", NODES[0]))).text();
const { lastEventId, resumable, withHistory } = await import("data:text/javascript," + encodeURIComponent(script));
const server = backend(NODES[0]);
const connected = async (pusher) => (await heard(pusher.connection, "connected"), pusher);
const member = (name) => (name.startsWith("presence-") ? { user_id: "reader" } : undefined);
const signed = {
  authorizer: ({ name }) => ({ authorize: (socket, done) => done(null, server.authorizeChannel(socket, name, member(name))) }),
};
const echoAt = (node) => new Echo({ broadcaster: "pusher", client: resumable(open(load(8), node, signed)) });

// Whatever the socket still has is lost.
function cut(pusher) {
  const { socket } = pusher.connection.connection.transport;
  socket.onmessage = () => {};
  pusher.connection.retryIn(0);
}

const clients = {};
function listener(name, pusher) {
  const { numbers } = (clients[name] = { pusher, numbers: [] });
  return ([number]) => {
    numbers.push(number);
    if (number === 250 || number === 300) cut(pusher);
  };
}

function errorOf(action) {
  try {
    action();
  } catch (error) {
    return `${error.name}: ${error.message}`;
  }
}

async function errors() {
  const pusher = await connected(resumable(open(load(8), NODES[0])));
  const channel = pusher.subscribe("numbers");
  const wrong = [undefined, { last: 1, since: "0" }, { last: 1001 }, { last: -1 }, { last: "5" }, { since: 7 }, { since: "now" }];
  const found = [...wrong, { since: "18446744073709551616" }].map((history) => errorOf(() => withHistory(channel, history)));
  found.push(errorOf(() => withHistory(open(load(8), NODES[0]).subscribe("numbers"), { last: 1 })));
  await heard(channel, "pusher:subscription_succeeded");
  return [...found, errorOf(() => withHistory(channel, { last: 1 }))];
}

// The rest of the first history is still on its way when the second subscription begins.
async function leftAndJoinedAgain() {
  const pusher = resumable(open(load(8), NODES[0]));
  const numbers = [];
  withHistory(pusher.subscribe("numbers"), { last: 100 }).bind("number", () => {
    pusher.unsubscribe("numbers");
    withHistory(pusher.subscribe("numbers"), { last: 2 }).bind("number", ([number]) => numbers.push(number));
  });
  await until(() => numbers.includes(299));
  pusher.disconnect();
  return numbers;
}

async function firstOf(name, history, options) {
  const channel = withHistory(resumable(open(load(8), NODES[0], options)).subscribe(name), history);
  return new Promise((resolve) =>
    channel.bind_global((event, data) => event.endsWith("succeeded") || resolve({ event, data, id: lastEventId(channel) })),
  );
}

await tell(async () => {
  const forged = { authorizer: () => ({ authorize: (_, done) => done(null, { auth: "app-key:00" }) }) };
  const outcome = {
    errors: await errors(),
    again: await leftAndJoinedAgain(),
    forged: (await firstOf("private-numbers", { last: 5 }, forged)).event,
    cacheMiss: (await firstOf("cache-empty", { last: 5 })).event,
    short: [(await firstOf("short", { last: 100 })).data, (await firstOf("short", { since: "0" })).event],
    idOf199: (await firstOf("numbers", { last: 101 })).id,
  };
  for (const [at, node] of NODES.entries()) {
    for (const version of Object.keys(VERSIONS)) {
      const early = resumable(open(load(version), node, signed));
      withHistory(early.subscribe("private-numbers"), { last: 100 }).bind("number", listener(`${at}: last in ${version}`, early));
      const late = await connected(resumable(open(load(version), node)));
      withHistory(late.subscribe("numbers"), { since: idOf199 }).bind("number", listener(`${at}: since in ${version}`, late));
    }
    const echo = echoAt(node);
    withHistory(echo.join("numbers"), { last: 100 }).listen(".number", listener(`${at}: Echo`, echo.connector.pusher));
    const userAuthentication = { customHandler: ({ socketId }, done) => done(null, server.authenticateUser(socketId, { id: "reader" })) };
    const user = resumable(open(load(8), node, { userAuthentication }));
    withHistory(user.user, { last: 100 }).bind("number", listener(`${at}: user`, user));
    user.signin();
  }
  for (const number of [300, 301]) {
    await until(() => Object.values(clients).every(({ numbers }) => numbers.includes(number - 1)));
    await server.trigger(["numbers", "private-numbers", "presence-numbers"], "number", [number]);
    await server.sendToUser("reader", "number", [number]);
  }
  await until(() => Object.values(clients).every(({ numbers }) => numbers.includes(301)));
  return { ...outcome, heard: Object.fromEntries(Object.entries(clients).map(([name, { numbers }]) => [name, numbers])) };
});
