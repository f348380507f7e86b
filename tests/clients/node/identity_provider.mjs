// An OpenID provider on loopback, for tests/kit/identity_provider.py. Each line of input is a call, and gets a line.
import { createInterface } from "node:readline";
import { HttpServer, OAuth2Issuer, OAuth2Service } from "oauth2-mock-server";

const port = Number(process.argv[2]);
let service;
let isDown = false;

const server = new HttpServer((request, response) =>
  isDown ? response.writeHead(503).end() : service.requestHandler(request, response),
);
const keys = []; // the last one signs

async function publishKeys() {
  const issuer = new OAuth2Issuer();
  issuer.url = `http://127.0.0.1:${port}`;
  for (const key of keys) await issuer.keys.add(key);
  service = new OAuth2Service(issuer);
}

const calls = {
  async addKey(algorithm) {
    keys.push(await new OAuth2Issuer().keys.generate(algorithm));
    await publishKeys();
  },
  async removeOldKeys() {
    keys.splice(0, keys.length - 1);
    await publishKeys();
  },
  setDown(value) {
    isDown = value;
  },
  token: (expiresIn, claims) =>
    service.issuer.buildToken({
      kid: keys.at(-1).kid,
      expiresIn,
      scopesOrTransform: (_header, payload) => Object.assign(payload, claims),
    }),
};

await publishKeys();
await server.start(port, "127.0.0.1");
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...given] = JSON.parse(line);
  console.log(JSON.stringify((await calls[name](...given)) ?? null));
}
process.exit();
