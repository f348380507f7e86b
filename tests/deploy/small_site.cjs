// The visitors of a site behind Caddy: pages that run the guide's code, and an event stream over HTTP/2.
const { once } = require("node:events");
const http2 = require("node:http2");
const { setTimeout } = require("node:timers/promises");
const Pusher = require("pusher-js");

const NODES = 3;
const PAGES_MAX = 200;

// Prints "ready" when each node has a page. After the message "end", prints the pages' messages and connections.
async function pages(code) {
  const { resumable } = await import("../../src/riverbus/js/resume.js");
  const run = new Function("Pusher", "resumable", "show", `${code.replace("KEY", process.env.RIVERBUS_APP_KEY)}; return pusher;`);
  const all = [];
  const nodes = new Set(); // by the first half of the socket ids
  while (nodes.size < NODES) {
    if (all.length === PAGES_MAX) throw new Error(`Caddy uses only ${nodes.size} nodes`);
    if (all.length >= NODES) await setTimeout(250);
    const page = { messages: [], connections: 0 };
    all.push(page);
    const pusher = run(Pusher, resumable, (message) => {
      page.messages.push(message);
      if (all.every(({ messages }) => messages.includes("end"))) finish(JSON.stringify(all));
    });
    pusher.connection.bind("connected", () => page.connections++);
    await new Promise((done) => pusher.channel("chat").bind("pusher:subscription_succeeded", done));
    nodes.add(pusher.connection.socket_id.split(".")[0]);
  }
  console.log("ready");
}

// Prints the first message in the history of a channel.
async function first(channel) {
  const stream = http2.connect("https://localhost").request({ ":path": `/sse/${process.env.RIVERBUS_APP_KEY}/${channel}?since=-1000` });
  let text = "";
  stream.on("data", (chunk) => {
    text += chunk;
    const found = text.match(/^data: ?(.+)\n/m);
    if (found) finish(found[1]);
  });
  await once(stream, "end");
  throw new Error(`the stream has ended with: ${text}`);
}

function finish(text) {
  require("node:fs").writeSync(1, text);
  process.exit(0);
}

const [job, argument] = process.argv.slice(2);
({ pages, first })[job](argument);
