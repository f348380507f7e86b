// When withToken asks for a token, in virtual time. The tokens are a provider's: they live 60 s, and have no rights.
import assert from "node:assert/strict";
import { test } from "node:test";
import { withToken } from "riverbus";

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
