// When `resumable` leaves a node, and when it stays. pusher-js is real; its sockets, the nodes and the clock are simulated.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import Pusher8 from "pusher-js";
import Pusher4 from "pusher-js4";
import Pusher7 from "pusher-js7";
import { resumable } from "riverbus";
import { SILENT, SilenceDetector } from "./node_modules/riverbus/resume.js";

const KEEPALIVE_MS = 2000;

/** A clock whose timers can be throttled or suspended as in a browser, while the network keeps its own pace. */
class World {
  now = 1e6;
  granularityMs = 1; // of the page's timers
  suspendedUntil = 0;
  sockets = [];
  roundTripMs = 20;
  sendsKeepalives = true;
  closeCode = undefined; // new sockets are closed with this code, instead of being greeted
  #tasks = new Map();
  #ids = 0;
  #seed = 1;

  /** Returns when a node that has a frame ready at this time delivers it. */
  deliversAt = (socket, at) => at;

  constructor(t, Pusher) {
    this.Pusher = Pusher;
    const replace = (owner, name, value) => {
      const original = owner[name];
      owner[name] = value;
      t.after(() => (owner[name] = original));
    };
    replace(Date, "now", () => this.now);
    replace(Math, "random", () => (this.#seed = (this.#seed * 48271) % 2147483647) / 2147483647);
    replace(globalThis, "setTimeout", (run, ms = 0) => this.#add(Math.ceil((this.now + ms) / this.granularityMs) * this.granularityMs, run, true));
    replace(globalThis, "clearTimeout", (id) => this.#tasks.delete(id));
    replace(Pusher.Runtime, "createWebSocket", () => this.#socket());
  }

  open() {
    const options = { cluster: "-", wsHost: "bus.invalid", forceTLS: false, enabledTransports: ["ws"], disableStats: true };
    return resumable(new this.Pusher("key", options));
  }

  /** Advances the clock. After a suspension the page's timers run before its frames, which is the worse order. */
  run(ms) {
    const until = this.now + ms;
    const order = (task) => Math.max(task.at, this.suspendedUntil) - (task.isTimer ? 0.5 : 0);
    for (;;) {
      let next;
      for (const task of this.#tasks.values()) if (!next || order(task) < order(next)) next = task;
      if (!next || order(next) > until) break;
      this.#tasks.delete(next.id);
      this.now = Math.max(this.now, next.at, this.suspendedUntil);
      next.run();
    }
    this.now = until;
  }

  /** Makes the current sockets and the next `attempts` ones silent for good. */
  freeze(attempts = 0) {
    const count = this.sockets.length + attempts;
    this.deliversAt = (socket, at) => (socket.number < count ? Infinity : at);
  }

  /** Closes the current sockets, as the death of their node does. Returns how many sockets there have been. */
  kill() {
    for (const socket of this.sockets) if (!socket.isClosed) socket.end(1006);
    return this.sockets.length;
  }

  #add(at, run, isTimer) {
    const id = ++this.#ids;
    if (at < Infinity) this.#tasks.set(id, { id, at, run, isTimer });
    return id;
  }

  #socket() {
    const socket = { number: this.sockets.length, createdAt: this.now, pings: 0, close: () => (socket.isClosed = true) };
    const deliver = (afterMs, run) => this.#add(this.deliversAt(socket, this.now + afterMs), () => socket.isClosed || run());
    const say = (event, data = {}) => socket.onmessage?.({ data: JSON.stringify({ event, data: JSON.stringify(data) }) });
    const keepAlive = () => {
      deliver(this.roundTripMs / 2, () => say("pusher:pong"));
      if (!socket.isClosed) this.#add(this.now + KEEPALIVE_MS, keepAlive);
    };
    socket.send = (text) => {
      const { event, data } = JSON.parse(text);
      if (event !== "pusher:ping") return;
      if (!socket.pings++ && data.keepalive && this.sendsKeepalives) this.#add(this.now + this.roundTripMs / 2, keepAlive);
      else deliver(this.roundTripMs, () => say("pusher:pong"));
    };
    socket.end = (code) => {
      socket.isClosed = true;
      socket.onclose?.({ code });
    };
    deliver(2 * this.roundTripMs, () => {
      if (this.closeCode !== 1006) socket.onopen();
      if (this.closeCode) return socket.end(this.closeCode);
      say("pusher:connection_established", { socket_id: `1.${socket.number}`, activity_timeout: 30 });
    });
    this.sockets.push(socket);
    return socket;
  }
}

for (const [version, Pusher] of Object.entries({ 4: Pusher4, 7: Pusher7, 8: Pusher8 })) {
  describe(`pusher-js ${version}`, () => {
    const connected = (t, settings = {}) => {
      const world = Object.assign(new World(t, Pusher), settings);
      const pusher = world.open();
      world.run(60000);
      assert.equal(pusher.connection.state, "connected");
      return { world, pusher, sockets: world.sockets.length };
    };
    const assertMoved = (pusher, world) => {
      assert.equal(pusher.connection.state, "connected");
      assert.equal(pusher.connection.socket_id, `1.${world.sockets.length - 1}`);
      assert(world.sockets.length > 1 && world.sockets.slice(0, -1).every((socket) => socket.isClosed));
    };

    for (const sendsKeepalives of [true, false]) {
      test(`it leaves a silent node within 5 s, if keepalives are ${sendsKeepalives ? "sent" : "unknown"}`, (t) => {
        const { world, pusher } = connected(t, { sendsKeepalives });
        const events = [];
        pusher.bind_global((event) => events.push(event));
        world.run(600000);
        assert.deepEqual(events, []);
        assert.equal(world.sockets.length, 1);
        assert.equal(world.sockets[0].pings === 1, sendsKeepalives);
        world.freeze();
        world.run(5000);
        assertMoved(pusher, world);
      });
    }

    test("it recovers within 10 s although three more attempts reach the silent node", (t) => {
      const { world, pusher } = connected(t);
      world.freeze(3);
      world.run(10000);
      assertMoved(pusher, world);
      assert.equal(world.sockets.length, 5);
    });

    test("attempts become rare while all nodes are silent", (t) => {
      const { world } = connected(t);
      world.freeze(Infinity);
      world.run(60000);
      const before = world.sockets.length;
      world.run(160000);
      assert(before <= 12, `${before} sockets`);
      assert(world.sockets.length - before <= 20); // pusher-js adds an attempt of its own after 15 s
    });

    for (const [granularityMs, leavesWithinMs] of [[1000, 10000], [60000, 180000]]) {
      test(`a hidden tab with a timer every ${granularityMs} ms leaves only a silent node`, (t) => {
        const { world, pusher } = connected(t);
        world.granularityMs = granularityMs;
        world.run(1800000);
        assert.equal(world.sockets.length, 1);
        world.freeze();
        world.run(leavesWithinMs + 1000);
        assertMoved(pusher, world);
      });
    }

    test("a page that is suspended at any moment keeps its connection", (t) => {
      const { world } = connected(t, { sendsKeepalives: false, roundTripMs: 300 });
      for (let count = 0; count < 100; count++) {
        world.run(137);
        world.suspendedUntil = world.now + 20000;
        world.run(22000 + 29 * count);
      }
      assert.equal(world.sockets.length, 1);
    });

    test("a phone with round trips of 3 s stays, and reconnects with one attempt", (t) => {
      const { world, pusher, sockets } = connected(t, { roundTripMs: 3000, sendsKeepalives: false });
      world.run(600000);
      assert.equal(world.sockets.length, sockets);
      world.freeze();
      world.run(30000);
      assertMoved(pusher, world);
      assert.equal(world.sockets.length, sockets + 1);
    });

    test("a message that needs 40 s on every connection arrives in the end", (t) => {
      const { world } = connected(t);
      world.deliversAt = (socket, at) => {
        const isGreeting = !socket.onmessage;
        return isGreeting ? at : Math.max(at, (socket.busyUntil ??= at + 40000));
      };
      world.run(300000);
      assert(world.sockets.length <= 7 && world.now > world.sockets.at(-1).busyUntil);
      assert(!world.sockets.at(-1).isClosed);
    });

    test("nodes that stall for 6 s again and again cause few reconnects, and the patience shrinks afterwards", (t) => {
      const { world, pusher } = connected(t);
      let connects = 0;
      pusher.connection.bind("connected", () => connects++);
      world.deliversAt = (_, at) => Math.max(at, at - (at % 10000) + 6000);
      world.run(600000);
      assert(connects <= 2, `${connects} connects`);
      world.deliversAt = (_, at) => at;
      world.run(120000);
      world.freeze();
      world.run(5000);
      assertMoved(pusher, world);
    });

    test("clients that have heard the same last frame leave at different times", (t) => {
      const world = new World(t, Pusher);
      for (let count = 0; count < 20; count++) world.open();
      world.run(10000);
      world.freeze();
      world.run(5000);
      const times = world.sockets.slice(20).map((socket) => socket.createdAt);
      assert.equal(times.length, 20);
      assert(Math.max(...times) - Math.min(...times) > 300);
    });

    test("the clients of a dead node return at different times, and all within 1.5 s", (t) => {
      const world = new World(t, Pusher);
      for (let count = 0; count < 50; count++) world.open();
      world.run(30000);
      const [diedAt, before] = [world.now, world.kill()];
      world.run(5000);
      const pauses = world.sockets.slice(before).map((socket) => socket.createdAt - diedAt);
      assert.equal(pauses.length, 50);
      assert(Math.max(...pauses) <= 1501 && Math.max(...pauses) - Math.min(...pauses) > 700);
    });

    test("after a close, an attempt keeps its place in the queue of a busy node", (t) => {
      const { world, pusher } = connected(t);
      const stored = { pusherTransportNonTLS: JSON.stringify({ timestamp: world.now, transport: "ws", latency: 40 }) };
      t.mock.method(Pusher.Runtime, "getLocalStorage", () => stored); // as in a browser
      const before = world.kill();
      world.deliversAt = (socket, at) => Math.max(at, socket.createdAt + 9500);
      world.run(11500);
      assertMoved(pusher, world);
      assert.equal(world.sockets.length, before + 1);
    });

    test("after the quick attempts, an attempt keeps its place in the queue of a busy node", (t) => {
      const { world, pusher } = connected(t);
      world.deliversAt = (socket, at) => (socket.number ? Math.max(at, socket.createdAt + 9500) : Infinity);
      world.run(20000);
      assertMoved(pusher, world);
      assert.equal(world.sockets.length, 6);
    });

    for (const [closeCode, attemptsMax, returnsWithinMs] of [[1006, 10, 24100], [4100, 25, 6100], [4200, 200, 700]]) {
      test(`attempts that end with ${closeCode} are repeated soon at first, and then less often`, (t) => {
        const { world, pusher } = connected(t);
        world.closeCode = closeCode;
        const before = world.kill();
        world.run(3200);
        assert(world.sockets.length >= before + 2);
        world.run(57000);
        assert(world.sockets.length <= before + attemptsMax, `${world.sockets.length - before} attempts`);
        world.closeCode = undefined;
        world.run(returnsWithinMs);
        assertMoved(pusher, world);
      });
    }

    test("a client that has disconnected stays disconnected", (t) => {
      const { world, pusher } = connected(t);
      pusher.disconnect();
      world.run(60000);
      assert.equal(world.sockets.length, 1);
    });
  });
}

test("a request waits for a busy node's queue only after a lost connection", async (t) => {
  const silence = new SilenceDetector();
  const world = new World(t, Pusher8);
  silence.onLost();
  const queued = silence.expect(() => assert.fail("the request was abandoned"), { isAnswer: true });
  world.run(10000);
  queued.cancel();
  silence.onAnswer(40);
  const unanswered = silence.watch(new Promise(() => {}), { isAnswer: true });
  world.run(5000);
  await assert.rejects(unanswered, SILENT);
});
