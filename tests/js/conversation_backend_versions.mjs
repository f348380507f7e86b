// A message that many turns continue takes linear space on the bus.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { message, say, shown, site } from './conversation_backend_kit.mjs'
import { calling, database, shows, site as siteWithPages, until } from './site.mjs'

const OUTPUT = 'x'.repeat(10000)
const callOf = (toolCallId) => [{ type: 'start-step' }, { type: 'tool-input-available', toolCallId, toolName: 'place', input: {} }]
const withOutput = (answer, output) => ({ ...answer, parts: answer.parts.with(-1, { ...answer.parts.at(-1), state: 'output-available', output }) })

async function exchange(chat, id, question, chunks) {
  const result = await chat.backend().answer(await chat.enqueue(question, { id }), () => ReadableStream.from(chunks))
  return result.message
}

/** Each turn delivers the output of the last call, and its answer makes the next call. */
async function callTools(chat, first, end, answer, output = OUTPUT) {
  for (let number = first; number < end; number++) {
    answer = await exchange(chat, `t${number}`, answer ? withOutput(answer, output) : message('q'), callOf(`c${number}`))
  }
  return answer
}

/** Returns by path the size of each stream that the log names, and that exists. */
async function sizesOf({ atBus, read }) {
  const entries = await read('turns')
  const ofTurns = entries.filter(({ id }) => id).flatMap(({ id }) => [`answers/${id}`, `journals/${id}`])
  const hashes = entries.map((entry) => (entry.question ?? entry.message)?.stored).filter(Boolean)
  const sizes = new Map()
  for (const path of new Set(['turns', ...ofTurns, ...hashes.map((hash) => `messages/${hash}`)])) {
    const response = await atBus('GET', path)
    const text = await response.text()
    assert.ok(response.status === 404 || response.headers.has('stream-up-to-date'), `${path} has more than one page`)
    if (response.ok) sizes.set(path, text.length)
  }
  return sizes
}

const storedBytes = async (chat) => [...(await sizesOf(chat)).values()].reduce((sum, size) => sum + size)
const versionsOf = async (chat) => [...(await sizesOf(chat)).keys()].filter((path) => path.startsWith('messages/'))
const lastOf = async (chat) => (await chat.backend().messages()).at(-1)

describe('versions of a continued message', { concurrency: 4 }, () => {
  for (const [output, hasLoad] of [[OUTPUT, false], [OUTPUT, true], ['x', false]]) {
    test(`twice the outputs of ${output.length} bytes take at most twice the space, ${hasLoad ? 'with' : 'without'} load`, async () => {
      const { load, save } = database()
      const chat = site(hasLoad ? { load, save } : {})
      const half = await callTools(chat, 0, 21, undefined, output)
      const size = await storedBytes(chat)
      const answer = await callTools(chat, 21, 41, half, output)
      assert.ok(size < 600000 && (await storedBytes(chat)) <= 2 * size, `${size} bytes, then ${await storedBytes(chat)}`)
      assert.ok(shown(await lastOf(chat)) === `${output} `.repeat(40) + 'input-available' && shown(answer) === shown(await lastOf(chat)))
      const versions = await versionsOf(chat)
      await chat.backend().delete()
      for (const path of versions) assert.equal((await chat.atBus('HEAD', path)).status, 404)
    })
  }

  test('a few calls stay in the log', async () => {
    const chat = site()
    await callTools(chat, 0, 3)
    assert.deepEqual(await versionsOf(chat), [])
  })

  test('a version that the next turn shares stays', async () => {
    const chat = site()
    const answer = await callTools(chat, 0, 8)
    for (const id of ['same', 'again']) await exchange(chat, id, answer, [])
    assert.deepEqual([await lastOf(chat), (await versionsOf(chat)).length], [answer, 1])
  })

  test('a repeated job of a replaced turn returns the newest version', async () => {
    const chat = site()
    const answer = await callTools(chat, 0, 10)
    const entries = await chat.read('turns')
    assert.deepEqual(await chat.backend().answer({ turn: { id: 't7' } }, assert.fail), { end: 'complete', message: answer })
    assert.deepEqual(await chat.read('turns'), entries)
  })

  test('a reader whose version is removed gets the next', async () => {
    const chat = site()
    let answer = await callTools(chat, 0, 8)
    async function load() {
      answer = await callTools(chat, 8, 10, answer)
      return []
    }
    assert.deepEqual((await chat.backend({ load, save() {} }).messages()).at(-1), answer)
  })

  test('a claim is inherited through removed versions', async () => {
    const chat = site()
    const waiting = await callTools(chat, 0, 8)
    await chat.enqueue(waiting, { id: 't7', claim: { toolCallId: 'c7', page: 'first' } })
    const answer = await callTools(chat, 9, 12, await exchange(chat, 't8', waiting, callOf('c8')))
    await chat.enqueue(answer, { id: 't11', claim: { toolCallId: 'c7', page: 'second' } })
    assert.equal((await chat.read('turns')).at(-1).page, 'first')
  })

  test('a failed turn is resumed with all outputs, and a regeneration replaces them', async () => {
    const chat = site()
    const question = withOutput(await callTools(chat, 0, 8), OUTPUT)
    await chat.post(await chat.enqueue(question), () => ReadableStream.from([{ type: 'error', errorText: 'down' }]), { attempts: 1 })
    await chat.post(await chat.enqueue(question, { resumes: true }), () => ReadableStream.from(say('done')))
    assert.ok(shown(await lastOf(chat)) === `${OUTPUT} `.repeat(8) + 'done')
    await exchange(chat, 'anew', message('q'), say('short'))
    assert.deepEqual(await chat.history(), ['q', 'short'])
  })
})

for (const hasLoad of [false, true]) {
  test(`each tool runs once, and all pages show every output, ${hasLoad ? 'with a load that never catches up' : 'without load'}`, async (t) => {
    const { rows, save } = database()
    const { open, agree, ended } = siteWithPages(t, calling(12), hasLoad ? { load: () => [], save } : {})
    const pages = [open({ tool: () => OUTPUT }), open({ tool: () => OUTPUT })]
    await pages[0].chat.sendMessage({ text: 'q' })
    await until(() => ended.length === 13)
    await shows([...pages, open()], 'q', `${OUTPUT.repeat(12)}.`)
    await agree(...pages)
    assert.equal(pages.flatMap(({ calls }) => calls).length, 12)
    if (hasLoad) await until(() => rows[1].parts.at(-1).text === '.')
  })
}
