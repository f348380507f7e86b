// Prints tokens of the library jose, by name. The arguments are the app's secret, and a token for jose to verify.
import { EncryptJWT, generateKeyPair, exportJWK, jwtVerify, SignJWT, UnsecuredJWT } from "jose";

const secret = new TextEncoder().encode(process.argv[2]);
const claims = { info: { name: "Zoë" }, rights: { read: ["runs/42/*"], subscribe: ["presence-room.*"] } };
const usual = (jwt) => jwt.setSubject("42").setIssuedAt().setExpirationTime("1h");
const signed = (header) => usual(new SignJWT(claims)).setProtectedHeader({ alg: "HS256", ...header });
const { publicKey, privateKey } = await generateKeyPair("ES256");

process.stdout.write(
  JSON.stringify({
    verified: (await jwtVerify(process.argv[3], secret, { algorithms: ["HS256"] })).payload,
    good: [
      await signed().sign(secret),
      await signed({ typ: "JWT", kid: "1" }).setNotBefore("0s").setIssuer("app").setJti("1").sign(secret),
    ],
    bad: {
      none: usual(new UnsecuredJWT(claims)).encode(),
      HS384: await signed({ alg: "HS384" }).sign(secret),
      ownKey: await signed({ alg: "ES256", jwk: await exportJWK(publicKey) }).sign(privateKey),
      crit: await signed({ crit: ["x"], x: 1 }).sign(secret, { crit: { x: true } }),
      encrypted: await usual(new EncryptJWT(claims)).setProtectedHeader({ alg: "dir", enc: "A256GCM" }).encrypt(secret),
      twoDays: await signed().setExpirationTime("2d").sign(secret),
      later: await signed().setNotBefore("10m").sign(secret),
    },
  }),
);
