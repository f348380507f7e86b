// What pusher-js does when a node is full, and when it stops. The node takes one page, and sends it away once it hears "stop".
import { tell } from "./outcome.mjs";
import { NODES, heard, load, open } from "./pusher_world.mjs";

const Pusher = load(8);  // older ones count each end as a death in Node.js, which does not say that it was clean

await tell(async () => {
  const ann = open(Pusher, NODES[0]);
  await heard(ann.connection, "connected");
  const bob = open(Pusher, NODES[0]);
  const { error } = await heard(bob.connection, "error");
  const isIn = heard(bob.connection, "connected");
  ann.disconnect();
  const { socket_id: first } = await isIn;
  const isAway = heard(bob.connection, "connecting");
  const delays = [];  // how long pusher-js decides to wait before it connects again
  const retryIn = bob.connection.retryIn.bind(bob.connection);
  bob.connection.retryIn = (delay) => {
    delays.push(delay);
    retryIn(delay);
  };
  console.log("stop");
  await isAway;
  const { socket_id: second } = await heard(bob.connection, "connected");
  return { full: error.data.code, isBack: first !== second, delay: delays[0] };
});
