// Runs app.mjs on a platform, and prints what it returns. The arguments are the platform, the bus's port and a secret.
//
// "react-native" has the globals of version 0.76, which lacks more than later ones, and its own fetch and AbortController.
// "expo" adds a fetch that streams. For both, async generators are compiled away, as for Hermes.
import { runInNewContext } from "node:vm";
import { createToken } from "riverbus/server";
import { build } from "rolldown";
import NodeRequest from "xhr2";

const [platform, port, secret] = process.argv.slice(2);
const NET_INFO = "@react-native-community/netinfo"; // pusher-js imports it
const netInfo = { fetch: async () => ({ type: "wifi" }), addEventListener() {} };
const PRELUDE = `
  globalThis.window = globalThis.self = globalThis.global = globalThis;
  const { asyncIterator, ...symbolOfHermes } = Object.getOwnPropertyDescriptors(Symbol);
  globalThis.Symbol = Object.defineProperties(Symbol.bind(), symbolOfHermes);
`;

/** It validates nothing, appends a slash, and can't be taken apart. */
class PartialUrl {
  constructor(text) {
    this.href = text.replace(/\/?$/, "/");
  }
}

/** React Native decodes a body by its native FileReader. Without one, whatwg-fetch would read bytes as Latin-1. */
class TextRequest extends NodeRequest {
  send(body) {
    this.responseType = "text";
    super.send(body);
  }
}

function streamingFetch(url, { signal, ...init }) {
  const aborter = new AbortController();
  signal.addEventListener("abort", () => aborter.abort());
  return fetch(url, { ...init, signal: aborter.signal });
}

const common = { setTimeout, clearTimeout, setInterval, clearInterval, performance, console, atob, Blob, TextEncoder, WebSocket };
const native = { ...common, navigator: { product: "ReactNative" }, URL: PartialUrl, XMLHttpRequest: TextRequest };
const globals = {
  standard: { ...common, URL, fetch, TextDecoder, AbortController, DOMException, crypto },
  "react-native": native,
  expo: { ...native, TextDecoder, streamingFetch },
}[platform];

const { output } = await build({
  input: "app.mjs",
  write: false,
  transform: { target: "es2017" },
  external: [NET_INFO],
  output: { format: "iife", name: "app" },
});
const app = runInNewContext(`${PRELUDE} ${output[0].code}; app`, { ...globals, require: () => netInfo });
const token = createToken(secret, { user: "Zoë 🙂", read: "*", write: "*", subscribe: "presence-hall", history: "*" });
console.log(JSON.stringify(await app.run({ platform, port, token })));
