// When the package asks for a token, in virtual time. Most tokens are a provider's: they live 60 s, and have no rights.
import assert from "node:assert/strict";
import { test } from "node:test";
import { readStream, withToken } from "riverbus";

const LIFE_S = 60;
const RUN_S = 300;

/** Returns the number of requests. The login's library returns the same token until that has only `marginS` left. */
async function requestsWithoutLapse({ mock }, { ageS, marginS, clockErrorS = 0 }) {
  let now = 100000;
  let exp = now + LIFE_S - ageS;
  let sentExp;
  let requests = 0;
  mock.timers.enable({ apis: ["setTimeout"] });
  mock.method(Date, "now", () => 1000 * (now + clockErrorS));
  const onSent = () => (sentExp = exp);
  const pusher = { config: { channelAuthorizer() {} }, connection: { state: "connected", bind() {} }, user: {}, send_event: onSent };
  withToken(pusher, () => {
    requests += 1;
    if (exp - now <= marginS) exp = now + LIFE_S;
    return `e30.${Buffer.from(JSON.stringify({ sub: "ann", iat: exp - LIFE_S, exp })).toString("base64url")}.c`;
  });
  pusher.config.userAuthenticator({}, onSent);
  for (let step = 0; step < 4 * RUN_S; step++) {
    now += 0.25;
    mock.timers.tick(250);
    await new Promise(setImmediate);
    assert(now < sentExp, `the connection's token has expired after ${step / 4} s`);
  }
  return requests;
}

const logins = [
  { ageS: 0, marginS: 2 },
  { ageS: 55, marginS: 2 },
  { ageS: 30, marginS: 10 },
  { ageS: 0, marginS: 10, clockErrorS: -3600 },
  { ageS: 0, marginS: 15, clockErrorS: 3600 },
  { ageS: 0, marginS: LIFE_S, clockErrorS: 59 },
];
for (const login of logins) {
  test(`a token is renewed in time, by few requests: ${JSON.stringify(login)}`, async (context) => {
    assert((await requestsWithoutLapse(context, login)) <= RUN_S / 10);
  });
}

const tokenOf = (claims) => `e30.${Buffer.from(JSON.stringify({ iat: 1, exp: 86401, ...claims })).toString("base64url")}.c`;
const [CACHED, FRESH] = [tokenOf({}), tokenOf({ isFresh: true })];
const REFUSAL = { status: 401, reason: "the token is revoked" };

async function stopWith(token) {
  const fetch = async (_, { headers }) =>
    headers.Authorization.endsWith(FRESH)
      ? new Response(null, { status: 204, headers: { "stream-next-offset": "0" } })
      : new Response(`${REFUSAL.reason}\n`, REFUSAL);
  await readStream("http://127.0.0.1/streams/key/name", { token, fetch }).stop();
}

test("the token function of a stream learns of a refusal", async () => {
  const refusals = [];
  await stopWith((refusal) => {
    refusals.push(refusal);
    return refusal ? FRESH : CACHED;
  });
  assert.deepEqual(refusals, [undefined, REFUSAL]);
});

test("a parameter with a default keeps it", async () => {
  const paths = [];
  await stopWith((path = "/token") => (paths.push(path) > 1 ? FRESH : CACHED));
  assert.deepEqual(paths, ["/token", "/token"]);
});

/** Returns what the token function gets at first, after a `pusher:error`, and at the next renewal. */
async function refusalsAround({ mock }, data) {
  mock.timers.enable({ apis: ["setTimeout"] });
  const handlers = {};
  const refusals = [];
  const connection = { state: "connected", bind: (name, handler) => (handlers[name] = handler) };
  const pusher = { config: { channelAuthorizer() {} }, connection, user: {}, channel() {}, send_event() {} };
  const pass = (ms) => {
    mock.timers.tick(ms);
    return new Promise(setImmediate);
  };
  withToken(pusher, (refusal) => {
    refusals.push(refusal);
    return refusal ? FRESH : CACHED;
  });
  pusher.config.userAuthenticator({}, () => {});
  await pass(1);
  handlers.message({ event: "pusher:error", data: { code: 4200, ...data } });
  await pass(2000);
  await pass(86400000);
  return refusals;
}

test("the token function of a connection learns of a refusal, and not at the next renewal", async (context) => {
  const data = { message: "reworded", error_code: "token_revoked" };
  assert.deepEqual(await refusalsAround(context, data), [undefined, { status: 401, reason: data.message }, undefined]);
});

test("an error's code counts, and not a token in its sentence", async (context) => {
  assert.deepEqual(await refusalsAround(context, { message: "token", error_code: "client_dropped" }), [undefined, undefined]);
});
