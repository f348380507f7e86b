// The example's model, under a test's control. It holds each answer after two words, until a file has its question's name.

import { existsSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { createModel } from './model.mjs'

const runs = {}
let connections = 0

async function* tell(question) {
  const run = (runs[question] = (runs[question] ?? 0) + 1)
  yield `Run ${run}:`
  while (!existsSync(question)) await sleep(50)
  if (question === 'Fail always' || (question === 'Fail once' && run === 1)) throw new Error('overloaded')
  for (let number = 0; number < 30; number++) yield await sleep(10, ` ${number}`)
}

createModel(tell)
  .on('request', (_, response) => {
    writeFileSync('connections', String(++connections))
    response.on('close', () => writeFileSync('connections', String(--connections)))
  })
  .listen(process.argv[2], '127.0.0.1')
