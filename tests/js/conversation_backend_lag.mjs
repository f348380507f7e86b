// A `load` that returns older versions than `save` has written, as a replica or a cache does.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { bodyOf, message, say, shown, site } from './conversation_backend_kit.mjs'

const textOf = ({ parts }) => parts.map(({ text }) => text).join('')
const TWO_TURNS = ['1?', '1!', '2?', '2!']
const FORMS = {
  'changes nothing': (messages) => messages,
  'adds fields': (messages) => messages.map(({ id, role, parts }) => ({ parts, role, id, row: 1 })),
  'keeps only text': (messages) => messages.map((each) => message(each.id, textOf(each), each.role)),
  'keeps the last four': (messages) => messages.slice(-4),
  'assigns IDs': (messages) => messages.map((each, index) => ({ ...each, id: `row${index}` })),
}

/** `rows` is the primary's version. `load` returns a later version only after `catchUp`. */
class Replica {
  rows = []
  versions = [[]]
  saves = 0
  beforeLoad = () => {}

  constructor(form = (messages) => messages) {
    const load = () => {
      this.beforeLoad()
      return this.versions[0]
    }
    const save = (messages) => {
      this.saves += 1
      this.write(form(messages))
    }
    this.chat = site({ load, save })
  }

  write(rows) {
    this.rows = rows
    this.versions.push(rows)
  }

  catchUp(steps = Infinity) {
    this.versions.splice(0, Math.min(steps, this.versions.length - 1))
  }

  /** Records and answers a turn, and returns the answer. `chunksFor` receives the model's messages. */
  async exchange(question, chunksFor, fields) {
    const body = await this.chat.enqueue(question, fields)
    const result = await this.chat.backend().answer(body, (job) => ReadableStream.from(chunksFor(job.body.messages)))
    return result.message
  }

  async ask(...numbers) {
    const { epoch } = await this.chat.backend().open()
    for (const number of numbers) await this.exchange(message(`${number}?`), () => say(`${number}!`), { epoch })
  }
}

for (const [name, form] of Object.entries(FORMS)) {
  describe(`with a save that ${name}`, { concurrency: 4 }, () => {
    for (const steps of [0, 1, 2, 3]) {
      test(`no turn is lost or repeated if the replica has ${steps} of 3 saves`, async () => {
        const replica = new Replica(form)
        await replica.ask(1, 2, 3)
        replica.catchUp(steps)
        await replica.exchange(message('4?'), (messages) => say(messages.slice(-5).map(shown).join(' ')))
        const expected = [...TWO_TURNS, '3?', '3!', '4?', '2? 2! 3? 3! 4?']
        assert.deepEqual(replica.rows.map(shown), form(expected.map((text) => message(text))).map(shown))
      })
    }

    for (const changed of [[], [message('1?', 'redacted')]]) {
      test(`a change to ${changed.length} messages wins once load has returned the save`, async () => {
        const replica = new Replica(form)
        await replica.ask(1, 2)
        replica.catchUp()
        await replica.chat.history()
        replica.write(changed)
        replica.catchUp()
        await replica.ask(3)
        assert.deepEqual(replica.rows.map(shown), [...changed.map(shown), '3?', '3!'])
      })
    }

    for (const steps of [0, 1, 2]) {
      test(`a deleted chat does not come back from a replica that has ${steps} of 2 saves`, async () => {
        const replica = new Replica(form)
        const { backend, history } = replica.chat
        await replica.ask(1, 2)
        replica.catchUp(steps)
        await history()
        await backend().delete()
        await backend().delete()
        assert.deepEqual([replica.rows, (await backend().open()).messages], [[], []])
        await replica.ask(3)
        for (let step = 0; step < 6; step++) {
          assert.deepEqual([replica.rows.map(shown), await history()], [['3?', '3!'], ['3?', '3!']])
          replica.catchUp(1)
        }
      })
    }
  })
}

describe('a lagging load', { concurrency: 4 }, () => {
  test('waiting for the replica adds no saves and no entries', async () => {
    const replica = new Replica()
    const { backend, read } = replica.chat
    await replica.ask(1)
    const entries = await read('turns')
    await backend().sync()
    assert.deepEqual([(await backend().open()).saved, replica.saves, await read('turns')], [null, 1, entries])
    replica.catchUp()
    for (let count = 0; count < 3; count++) assert.ok((await backend().open()).saved)
    assert.deepEqual([replica.saves, (await read('turns')).length], [1, entries.length + 1])
  })

  test('without lag, a save may change both IDs and text', async () => {
    const replica = new Replica((messages) => messages.map((each, index) => message(`row${index}`, textOf(each).replace(/\d/, '*'), each.role)))
    replica.beforeLoad = () => replica.catchUp()
    await replica.ask(1, 2)
    assert.deepEqual(await replica.chat.history(), ['*?', '*!', '*?', '*!'])
  })

  test('an earlier write of the app is not taken for the save', async () => {
    const replica = new Replica()
    replica.beforeLoad = () => replica.catchUp(Number(replica.saves === 1 && replica.versions.length === 3))
    replica.write([message('1?')])
    await replica.ask(1, 2)
    assert.deepEqual(replica.rows.map(shown), TWO_TURNS)
  })

  test('messages that load always returns outlast a deletion', async () => {
    const example = [message('example?'), message('example!', 'example!', 'assistant')]
    const replica = new Replica((messages) => [...example, ...messages.slice(2)])
    replica.beforeLoad = () => replica.catchUp()
    replica.write(example)
    await replica.ask(1)
    await replica.chat.backend().delete()
    assert.deepEqual((await replica.chat.backend().open()).messages, example)
  })

  test('a load that fails right after a save causes no error and no second save', async () => {
    const replica = new Replica()
    replica.beforeLoad = () => assert.equal(replica.saves, 0)
    await replica.chat.post(bodyOf(message('q')), () => ReadableStream.from(say('a')), { onError: assert.ifError })
    replica.beforeLoad = () => {}
    await replica.chat.backend().sync()
    assert.deepEqual([replica.saves, await replica.chat.history()], [1, ['q', 'a']])
  })

  for (let seed = 1; seed <= 6; seed++) {
    test(`random lag changes neither prompts nor saves, with seed ${seed}`, async () => {
      let state = seed * 7919
      const below = (count) => (state = (state * 48271) % 2147483647) % count
      const replica = new Replica()
      replica.beforeLoad = () => replica.catchUp(Number(below(10) <= seed % 3))
      let history = []
      for (let number = 0; number < 25; number++) {
        history = await randomStep(below, replica, `t${number}`, history)
        assert.deepEqual([replica.rows, await replica.chat.backend().messages({ last: 100 })], [history, history], `step ${number}`)
      }
    })
  }
})

/** Asks, edits, regenerates, continues or deletes. Returns the history that must result. */
async function randomStep(below, replica, name, history) {
  const pick = (...choices) => choices[below(choices.length)]
  const action = pick('ask', 'ask', 'edit', 'output', 'output', 'delete')
  if (action === 'delete') {
    await replica.chat.backend().delete()
    return []
  }
  let [before, question] = [history, message(`${name}?`, pick('again', name))]
  const last = history.at(-1)
  if (action === 'edit' && last) {
    const index = 2 * below(history.length / 2)
    before = history.slice(0, index)
    question = pick(history[index], { ...question, id: history[index].id })
  } else if (action === 'output' && last?.parts.at(-1).state === 'input-available') {
    before = history.slice(0, -1)
    question = { ...last, parts: last.parts.with(-1, { ...last.parts.at(-1), state: 'output-available', output: name }) }
  }
  const { epoch } = await replica.chat.backend().open()
  function chunksFor(messages) {
    assert.deepEqual(messages, [...before, question])
    return [{ type: 'start-step' }, ...pick(say('yes'), [{ type: 'tool-input-available', toolCallId: name, toolName: 'place', input: {} }])]
  }
  const answer = await replica.exchange(question, chunksFor, { epoch })
  return question.role === 'user' ? [...before, question, answer] : [...before, answer]
}
