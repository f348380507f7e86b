// Subscribes with pusher-js at one node, triggers an event at another, and prints what arrives.
const Pusher = require("pusher-js");
const Backend = require("pusher");

const [key, secret, pagePort, backendPort] = process.argv.slice(2);
const backend = new Backend({ appId: "1", key, secret, host: "localhost", port: backendPort, useTLS: true });
const page = new Pusher(key, {
  cluster: "none",
  wsHost: "localhost",
  wssPort: pagePort,
  forceTLS: true,
  enabledTransports: ["ws"],
  channelAuthorization: {
    customHandler: ({ socketId, channelName }, done) => done(null, backend.authorizeChannel(socketId, channelName)),
  },
});

page
  .subscribe("private-chat")
  .bind("pusher:subscription_succeeded", () => backend.trigger("private-chat", "said", { text: "hello" }))
  .bind("said", ({ text }) => process.stdout.write(text, () => process.exit(0)));
