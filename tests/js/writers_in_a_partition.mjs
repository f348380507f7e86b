// Ten writers begin, wait for input, and finish. The arguments are the start of their URLs, and the app's secret.
import { once } from "node:events";
import { writeStream } from "riverbus";

const [url, secret] = process.argv.slice(2);
const WRITERS = 10;
const mayGoOn = once(process.stdin, "data");
let begun = 0;

async function write(answer) {
  await answer.write("Hel");
  begun += 1;
  if (begun === WRITERS) console.log("begun");
  await mayGoOn;
  await answer.write("lo");
}

const writing = Array.from({ length: WRITERS }, (_, number) => writeStream(url + number, { secret }, write));
for (const { end } of await Promise.all(writing)) console.log(end);
