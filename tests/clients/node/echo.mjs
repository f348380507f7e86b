// A page with Laravel Echo. The backend is Laravel's, which broadcasts through Redis, or through Pusher's API.
import EchoModule from "laravel-echo";
import { createClient } from "redis";
import { URLS, tell, until, named } from "./outcome.mjs";
import { NODES, backend, heard, load } from "./pusher_world.mjs";

const Echo = EchoModule.default ?? EchoModule;

await tell(async () => {
  const outcome = { heard: [], whispers: [] };
  const pages = [0, 1].map(
    (i) =>
      new Echo({
        broadcaster: "pusher",
        Pusher: load(8),
        key: "app-key",
        cluster: "none",
        wsHost: NODES[i].hostname,
        wsPort: NODES[i].port,
        forceTLS: false,
        enabledTransports: ["ws"],
        authEndpoint: new URL("/broadcasting/auth", NODES[i]).href,
      }),
  );
  const [ann] = pages;
  for (const [i, page] of pages.entries()) {
    page.channel(named("orders")).listen("OrderShipped", (event) => outcome.heard.push([i, event.order]));
    page.private(named("room")).listenForWhisper("typing", (event) => outcome.whispers.push([i, event.who]));
    const channels = [named("orders"), `private-${named("room")}`].map((name) => page.connector.pusher.channel(name));
    await Promise.all(channels.map((channel) => heard(channel, "pusher:subscription_succeeded")));
  }
  ann.private(named("room")).whisper("typing", { who: "ann" });
  await until(() => outcome.whispers.length === 1);

  const redis = await createClient({ url: URLS[2] }).connect();
  const broadcast = (order, socket) =>
    redis.publish(named("orders"), JSON.stringify({ event: "App\\Events\\OrderShipped", data: { order, socket }, socket }));
  await broadcast(1, null);
  await until(() => outcome.heard.length === 2);
  await broadcast(2, ann.socketId());
  await until(() => outcome.heard.length === 3);
  await backend(NODES[2]).trigger(named("orders"), "App\\Events\\OrderShipped", { order: 3 });
  await until(() => outcome.heard.length === 5);
  outcome.heard.sort();
  return outcome;
});
