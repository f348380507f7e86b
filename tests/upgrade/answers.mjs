// `node answers.mjs ACTION URL SECRET NAME [LEASE]`: a program for the package `riverbus` of any release.
import { text } from 'node:stream/consumers'
import { readStream } from 'riverbus'
import * as server from 'riverbus/server'

const [action, base, secret, name, lease] = process.argv.slice(2)
const url = `${base}/${name}`

async function read() {
  const token = server.createToken(secret, { read: name })
  for await (const message of readStream(url, { token })) if (message.text) console.log(message.text)
}

function write() {
  return server.writeStream(url, { secret, lease: lease && Number(lease) }, async (answer) => {
    await answer.write({ text: 'Hel' })
    console.log('Hel')
    await text(process.stdin)
    await answer.write({ text: 'lo' })
  })
}

await { read, write }[action]().then(
  () => console.log('whole'),
  (error) => console.log(error.code ?? error),
)
