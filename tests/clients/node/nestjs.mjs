// NestJS microservices over Redis: a service on one node answers requests and takes events of a client on another.
import "reflect-metadata";
import { ClientProxyFactory, ServerRedis, Transport } from "@nestjs/microservices";
import { firstValueFrom, toArray } from "rxjs";
import { URLS, named, tell, until } from "./outcome.mjs";

const place = (url) => ({ host: new URL(url).hostname, port: Number(new URL(url).port) });

await tell(async () => {
  const [sum, count, noted] = [named("sum"), named("count"), named("noted")];
  const events = [];
  const service = new ServerRedis(place(URLS[0]));
  service.addHandler(sum, async (numbers) => numbers.reduce((a, b) => a + b, 0));
  service.addHandler(count, async (most) => [...Array(most).keys()]);
  service.addHandler(noted, async (event) => events.push(event), true);
  await new Promise((resolve, reject) => service.listen((error) => (error ? reject(error) : resolve())));
  // `listen` does not wait for its subscriptions, and the reply to a PING comes behind theirs.
  const [, subscriber] = service.unwrap();
  await subscriber.ping();
  const client = ClientProxyFactory.create({ transport: Transport.REDIS, options: place(URLS[1]) });
  await client.connect();
  const outcome = { sum: await firstValueFrom(client.send(sum, [1, 2, 39])) };
  outcome.sums = await Promise.all([...Array(20).keys()].map((n) => firstValueFrom(client.send(sum, [n, 1]))));
  outcome.count = await firstValueFrom(client.send(count, 5).pipe(toArray()));
  for (let n = 0; n < 10; n++) await firstValueFrom(client.emit(noted, { n }), { defaultValue: null });
  await until(() => events.length === 10);
  return { ...outcome, events };
});
