// An Express site with a rate limit, a session and a publish, all on the one client that a Node.js process has.
// Its argument is JSON with Redis' `port` and its own `httpPort`. test_site.py and benchmarks/zones.py run it.
import { RedisStore as SessionStore } from "connect-redis";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { RedisStore as LimitStore } from "rate-limit-redis";
import { createClient } from "redis";

const REQUESTS_MAX = 1_000_000; // of a user in a minute, so that all are counted and none is refused
const { port, httpPort } = JSON.parse(process.argv[2]);

// It has no listener for errors, so a lost connection ends the site.
const client = createClient({ url: `redis://127.0.0.1:${port}` });
await client.connect();
const limits = new LimitStore({ sendCommand: (...words) => client.sendCommand(words) });
const sessions = new SessionStore({ client });

const site = express();
// All users have one address, so the limiter goes by their names.
site.use(rateLimit({ store: limits, limit: REQUESTS_MAX, keyGenerator: (request) => request.query.user }));
site.use(session({ store: sessions, secret: "of this site only", resave: false, saveUninitialized: false }));

site.post("/login", (request, response) => {
  request.session.user = request.query.user;
  response.send(request.session.user);
});

site.post("/say", async (request, response) => {
  const { user } = request.session;
  if (!user) return response.sendStatus(401);
  await client.publish("room", `${user}: ${request.query.text}`);
  response.send(user);
});

const server = site.listen(httpPort, "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(`listening ${httpPort}`);
});
server.keepAliveTimeout = 0; // the benchmark's visitors never reconnect
