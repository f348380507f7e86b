// screens.mjs PORT,PORT URL CHANNEL...: live pages, of which those at the first port resume.
// Each line of input is a number of pages to open. The answer is what all pages show.
import { createInterface } from "node:readline";
import Pusher from "pusher-js";
import { live, resumable } from "riverbus";

const [ports, site, ...channels] = process.argv.slice(2);
const screens = [];

function open() {
  const screen = { channel: channels[screens.length % channels.length], applied: 0 };
  const port = ports.split(",")[screens.length % 2];
  const options = { cluster: "none", wsHost: "127.0.0.1", wsPort: Number(port), forceTLS: false, enabledTransports: ["ws"] };
  const pusher = new Pusher("app-key", options);
  live(screens.length % 2 ? pusher : resumable(pusher), screen.channel, {
    spreadMs: 300, // keeps the test short
    load: async () => (await fetch(`${site}/${screen.channel}`)).json(),
    apply(state, _, { amount, version }) {
      screen.applied += 1;
      return { balance: (state.balance * 31 + amount) % 1000003, version };
    },
    show: (state) => (screen.state = state),
    onStatus: ({ isCurrent }) => (screen.isCurrent = isCurrent),
  });
  screens.push(screen);
}

for await (const count of createInterface({ input: process.stdin })) {
  for (let opened = 0; opened < Number(count); opened++) open();
  console.log(JSON.stringify(screens));
}
process.exit();
