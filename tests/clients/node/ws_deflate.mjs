// The library `ws` subscribes by a compressed message in fragments, and reports the first event and the bytes that it took.
import WebSocket from "ws";

const socket = new WebSocket(process.env.PAGE_URL, { perMessageDeflate: { threshold: 0 } });
socket.on("open", () => {
  socket.send('{"event":"pusher:subscribe",', { fin: false });
  socket.ping();
  socket.send('"data":{"channel":"news","since":"-1"}}');
});
socket.on("message", (text) => {
  const { event, data } = JSON.parse(text);
  if (event !== "said") return;
  console.log(JSON.stringify({ extensions: socket.extensions, data, bytes: socket._socket.bytesRead }));
  socket.close();
});
