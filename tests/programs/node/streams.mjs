// What the scenarios of streams over HTTP share. A backend writes with the app's secret, and a page reads with a token.
import { SignJWT } from "jose";
import { given } from "./scenario.mjs";

const name = `runs/${given.name}`;
const token = await new SignJWT({ rights: { read: [name] } })
  .setProtectedHeader({ alg: "HS256" })
  .setIssuedAt()
  .setExpirationTime("1h")
  .sign(Buffer.from(given.secret));

export const writeUrl = `${given.streams}/${name}`;
export const writeHeaders = { Authorization: `Bearer ${given.secret}` };
export const readUrl = `${writeUrl}?token=${token}`;

// Watches fetch, and changes nothing. The result says how many appends have carried each number.
export function countingAttempts(numberOf) {
  const attempts = [];
  const original = fetch;
  globalThis.fetch = (url, options) => {
    if (String(url) === writeUrl && options?.method === "POST" && options.body) {
      const numbers = JSON.parse(options.body).map(numberOf).filter(Number.isInteger);
      for (const number of numbers) attempts[number] = (attempts[number] ?? 0) + 1;
    }
    return original(url, options);
  };
  return attempts;
}
