// rollback_pages.mjs PORT URL CHANNEL...: for each channel, a live page over WebSocket and one over server-sent events.
// Each line of input is answered with what all pages show.
import { createInterface } from "node:readline";
import Pusher from "pusher-js";
import { live, resumable, withHistory } from "riverbus";

const [port, site, ...channels] = process.argv.slice(2);
const options = { cluster: "none", wsHost: "127.0.0.1", wsPort: Number(port), forceTLS: false, enabledTransports: ["ws"] };
const screens = [];

function open(feed, channel) {
  const screen = { channel, loads: 0 };
  live(feed, channel, {
    load: async () => (screen.loads++, (await fetch(`${site}/${channel}`)).json()),
    apply: (state, _, { amount, version }) => ({ balance: (state.balance * 31 + amount) % 1000003, version }),
    show: (state) => (screen.state = state),
    onStatus: ({ isCurrent }) => (screen.isCurrent = isCurrent),
    spreadMs: 0,
  });
  screens.push(screen);
}

const pusher = resumable(new Pusher("app-key", options));
// A time that the page has made up is no sign of a rollback. A gap for it counts as a needless load.
withHistory(pusher.subscribe("idle"), { since: `${Date.now()}-0` }).bind("pusher:gap", () => screens[0].loads++);
for (const channel of channels) {
  open(pusher, channel);
  open({ url: `http://127.0.0.1:${port}/sse/app-key` }, channel);
}
for await (const _ of createInterface({ input: process.stdin })) console.log(JSON.stringify(screens));
process.exit();
