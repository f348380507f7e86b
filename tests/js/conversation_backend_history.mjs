// The backend owns the history: ids, saving, large messages, rights, deleting, and chats of version 0.6.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { describe, test } from 'node:test'
import { createUIMessageStream, toUIMessageStream } from 'ai'
import { writeStream } from 'riverbus/server'
import { agent, bodyOf, call, counted, message, modelOf, never, say, secret, shown, site, streams, until } from './conversation_backend_kit.mjs'

const reply = (text) => agent(modelOf(say(text)))
const echo = (job) => reply(`(${job.body.messages.map(shown)})`)(job)
const photo = (bytes) => ({ type: 'file', mediaType: 'image/png', url: `data:image/png;base64,${'A'.repeat(4 * Math.ceil(bytes / 3))}` })
const statusOf = async (response) => (await response).status

/** Returns a site with a database. Its next save first calls `beforeSave`. */
function siteWithDatabase(rows = []) {
  const database = { rows, beforeSave: undefined }
  async function save(messages) {
    const { beforeSave } = database
    database.beforeSave = undefined
    await beforeSave?.()
    database.rows = messages
  }
  return { ...site({ load: () => database.rows, save }), database, stored: () => database.rows.map(shown) }
}

/** Answers a question up to the middle of its save. Returns a function that lets it finish. */
async function stuckInSave(chat) {
  const released = Promise.withResolvers()
  chat.database.beforeSave = () => released.promise
  const work = chat.post(bodyOf(message('q')), reply('a'))
  await until(() => !chat.database.beforeSave)
  return () => {
    released.resolve()
    return work
  }
}

describe('history', { concurrency: 8 }, () => {
  test('a dropped answer does not come back from a page that has stored it', async () => {
    const chat = site()
    await chat.post(bodyOf(message('q')), reply('dropped'))
    const { message: dropped } = await chat.record()
    await chat.post(bodyOf(message('q'), { drops: 'q' }), reply('a'))
    await chat.post({ ...bodyOf(message('r'), { earlier: [message('hello'), dropped] }), messages: [dropped] }, echo)
    assert.deepEqual(await chat.history(), ['hello', 'q', 'a', 'r', '(hello,q,a,r)'])
  })

  test('an edit of a message that only the database has drops later turns, and stops their models', async () => {
    const chat = siteWithDatabase([message('first'), message('old')])
    const running = chat.post(bodyOf(message('q')), agent(modelOf([...say('a'), never()])))
    await until(async () => (await chat.history()).includes('a'))
    await chat.post(bodyOf(message('old', 'edited'), { drops: 'old' }), echo)
    await running
    const expected = ['first', 'edited', '(first,edited)']
    assert.deepEqual([chat.stored(), await chat.history()], [expected, expected])
    assert.equal(await statusOf(chat.post(bodyOf(message('q'), { drops: 'q' }), assert.fail)), 409)
  })

  test("the database's own changes count, and pages get no system message", async () => {
    const chat = siteWithDatabase()
    await chat.post(bodyOf(message('q')), reply('a'))
    chat.database.rows = [message('rules', 'rules', 'system'), message('q', 'redacted')]
    await chat.post(bodyOf(message('r')), (job) => echo({ ...job, messages: job.messages.slice(1) }))
    assert.deepEqual(chat.stored(), ['rules', 'redacted', 'r', '(rules,redacted,r)'])
    assert.deepEqual((await chat.backend().open()).messages, chat.database.rows.slice(1))
  })

  test("answers keep the app's ids, unless another message has one", async () => {
    const named = (id) => (job) =>
      createUIMessageStream({
        generateId: () => id,
        execute({ writer }) {
          writer.write({ type: 'data-status', data: 'thinking' })
          writer.merge(toUIMessageStream({ stream: echo(job).stream }))
        },
      })
    const uuid = randomUUID()
    for (const [options, proposed, expected] of [[{}, uuid, uuid], [{ generateMessageId: () => uuid }, 'other', uuid], [{}, 'q', 't-answer']]) {
      const chat = site(options)
      await chat.post(bodyOf(message('q'), { id: 't', messageId: 'of the page' }), named(proposed))
      assert.deepEqual([(await chat.record()).message.id, (await chat.read('answers/t'))[0]], [expected, { type: 'start', messageId: expected }])
    }
  })

  test('answers outlast their streams', async () => {
    const chat = site()
    await chat.post(bodyOf(message('q'), { id: 't' }), reply('a'))
    await chat.atBus('DELETE', 'answers/t')
    await chat.post(bodyOf(message('q'), { id: 't' }), assert.fail)
    await chat.post(bodyOf(message('r')), echo)
    assert.deepEqual(await chat.history(), ['q', 'a', 'r', '(q,a,r)'])
  })

  test('an answer whose backend has died right behind it is saved when a page opens', async () => {
    const chat = siteWithDatabase()
    const dying = (url, init) => (init.body?.includes('"type":"answer"') ? Promise.reject(new Error('dead')) : fetch(url, init))
    await assert.rejects(chat.backend({ fetch: dying, retryMs: 0 }).answer(await chat.enqueue(), reply('a')), /dead/)
    assert.deepEqual(chat.stored(), [])
    await chat.backend().open()
    assert.deepEqual(chat.stored(), ['q', 'a'])
  })

  test('a slow save that overwrites a newer one is repaired, and meanwhile opening adds no entries', async () => {
    const chat = siteWithDatabase()
    const finish = await stuckInSave(chat)
    await chat.post(bodyOf(message('q', 'edited')), reply('b'))
    const entries = await chat.read('turns')
    assert.equal((await chat.backend().open()).saved, null)
    assert.deepEqual([chat.stored(), await chat.read('turns')], [['edited', 'b'], entries])
    await finish()
    assert.deepEqual([chat.stored(), (await chat.backend().open()).saved !== null], [['edited', 'b'], true])
  })

  test('a dead save stops counting after ten minutes', async () => {
    const chat = siteWithDatabase()
    await chat.enqueue()
    await chat.atBus('POST', 'turns', [{ type: 'save-start', save: 'dead', time: 0 }, { type: 'save-start', save: 's', time: 1 }, { type: 'save-end', save: 's' }])
    assert.ok((await chat.backend().open()).saved)
    assert.deepEqual(chat.stored(), ['q'])
  })

  test('a save that keeps failing loses nothing, fails no GET, and does not fill the log', async () => {
    const chat = siteWithDatabase()
    const failing = chat.backend({ save: () => Promise.reject(new Error('down')) })
    const body = await chat.enqueue()
    await assert.rejects(failing.answer(body, reply('a')), /down/)
    const errors = []
    for (let count = 0; count < 25; count++) await failing.open({ onError: (error) => errors.push(error) })
    assert.ok(errors.length >= 7 && errors.length < 16, String(errors.length))
    await chat.backend().answer(body, assert.fail)
    assert.deepEqual(chat.stored(), ['q', 'a'])
  })

  test('two photos of 3.5 MB reach model and database, and are stored once', async () => {
    const chat = siteWithDatabase()
    const question = { id: 'q', role: 'user', parts: [{ type: 'text', text: `a${'😀'.repeat(600000)}` }, photo(3.5e6), photo(3.5e6)] }
    const tails = []
    for (const drops of [undefined, 'q']) {
      await chat.post(bodyOf(question, { drops }), (job) => reply(`${job.messages[0].content.length} parts`)(job))
      const [{ question: stub }] = await chat.read('turns')
      assert.ok(stub.parts[0].text.isWellFormed())
      tails.push((await chat.atBus('HEAD', `messages/${stub.stored}`)).headers.get('stream-next-offset'))
    }
    assert.ok(JSON.stringify(chat.database.rows[0]) === JSON.stringify(question))
    assert.deepEqual([chat.stored()[1], tails[0]], ['3 parts', tails[1]])
  })

  test('a message above the limit, and a full log, get 413 and a sentence', async () => {
    await assert.rejects(site().enqueue(message('q', 'x'.repeat(48 * 2 ** 20))), { status: 413, message: /^a message .* must have at most/ })
    const chat = site({ streams: streams.replace('app-key', 'small-key'), secret: `${secret}2` })
    const text = 'x'.repeat(40000)
    await chat.post(bodyOf(message('q', text)), reply(text))
    const response = await chat.post(bodyOf(message('r', text)), assert.fail)
    assert.match(`${response.status} ${await response.text()}`, /^413 this conversation is full/)
    assert.deepEqual(await chat.history(), [text, text])
  })

  test('a token covers no journal, and no chat above or below its own', async () => {
    const chat = site()
    await chat.post(bodyOf(message('q'), { id: 't' }), reply('a'))
    const read = ({ token }, path) => statusOf(fetch(`${streams}${chat.name}/${path}`, { headers: { Authorization: `Bearer ${token}` } }))
    const [own, other] = [await chat.backend().open(), await site({}, `${chat.name}/answers`).backend().open()]
    assert.deepEqual(await Promise.all([read(own, 'answers/t'), read(other, 'answers/t'), read(own, 'journals/t'), read(own, 'sub/turns')]), [200, 403, 403, 403])
  })

  test('bad turns and options are refused', async () => {
    const chat = siteWithDatabase([message('a', 'a', 'assistant')])
    for (const fields of [{ id: 'turns' }, { after: undefined }, { drops: 1 }, { earlier: {} }, { earlier: [1] }, { claim: null }, { resumes: true }, { question: message('a') }]) {
      await assert.rejects(chat.enqueue(message('q'), fields), { status: 400, message: /must/ })
    }
    for (const options of [{ save: undefined }, { safeToRepeat: 'pay' }, { generateMessageId: 'id' }]) assert.throws(() => chat.backend(options), /must/)
    await assert.rejects(chat.backend({ load: () => [{ id: 1 }] }).open(), /load must have/)
  })

  test("only the bus's own 404 means that a stream is absent", async () => {
    const behind = (text, headers) => site({ fetch: async () => new Response(text, { status: 404, headers }) })
    assert.deepEqual(await behind('reworded', { 'Riverbus-Error': 'stream_not_found' }).history(), [])
    await assert.rejects(behind('404 page not found').history(), { message: '404 page not found' })
    await assert.rejects(site({ streams: streams.replace('app-key', 'typo') }).history(), { errorCode: 'stream_app_unknown' })
  })
})

describe('deleting', { concurrency: true }, () => {
  test('in the middle of a tool, it ends the model, and leaves nothing', async () => {
    const chat = siteWithDatabase([message('old')])
    const pay = counted((input, { abortSignal }) => new Promise((resolve) => abortSignal.addEventListener('abort', () => resolve('late'))))
    const body = bodyOf(message('q', 'x'.repeat(300000)), { id: 't' })
    const work = chat.post(body, agent(modelOf([call('pay')]), { pay }))
    await until(() => pay.runs)
    const [{ question }] = await chat.read('turns')
    await chat.backend().delete()
    await work
    assert.deepEqual([await statusOf(chat.post(body, assert.fail)), (await chat.backend().answer(body, assert.fail)).end], [410, 'absent'])
    for (const path of ['turns', 'answers/t', 'journals/t', `messages/${question.stored}`]) assert.equal(await statusOf(chat.atBus('HEAD', path)), 404)
    assert.deepEqual([chat.stored(), pay.runs], [[], 1])
  })

  for (const since of [[], ['new', '(new)']]) {
    test(`a save that ends after it leaves only the ${since.length} messages since`, async () => {
      const chat = siteWithDatabase()
      const finish = await stuckInSave(chat)
      await chat.backend().delete()
      const { epoch } = await chat.backend().open()
      if (since.length) await chat.post(bodyOf(message('new'), { epoch }), echo)
      await finish()
      assert.deepEqual([chat.stored(), await chat.history()], [since, since])
    })
  }

  test('a question that it overtakes is removed', async () => {
    const chat = site({ generateMessageId: () => chat.backend().delete().then(() => 'a') })
    await assert.rejects(chat.enqueue(message('q'), { id: 't' }), { status: 410 })
    for (const path of ['turns', 'answers/t']) assert.equal(await statusOf(chat.atBus('HEAD', path)), 404)
  })
})

describe('version 0.6', { concurrency: true }, () => {
  const write = (chat, id, work, options) => writeStream(`${streams}${chat.name}/answers/${id}`, { secret, ...options }, work)

  test('a stored chat opens whole, and goes on', async () => {
    const chat = site()
    await chat.atBus('PUT', 'turns', [{ id: 'x', question: message('expired') }, { id: 'a', question: message('q') }, { id: 'b', question: message('edited'), replaces: 'a' }])
    for (const id of ['a', 'b']) await write(chat, id, (answer) => answer.pipe(say(id)))
    await chat.post(bodyOf(message('s'), { earlier: [message('x-answer', 'copy', 'assistant')] }), reply('d'))
    assert.deepEqual(await chat.history(), ['expired', 'copy', 'edited', 'b', 's', 'd'])
  })

  test('a job whose tool it has begun is not run again', async () => {
    const [chat, turn] = [site(), { id: 'a', question: message('q') }]
    await chat.atBus('PUT', 'turns', [turn])
    const work = (answer) => answer.write({ type: 'tool-input-available', toolCallId: 'c', toolName: 'pay', input: {} }).then(() => assert.fail('deploy'))
    await assert.rejects(write(chat, 'a', work, { retryWithin: 90 }), /deploy/)
    const result = await chat.backend().answer({ turn, messages: [turn.question] }, assert.fail)
    assert.deepEqual([result.end, shown(result.message)], ['failed', 'unknown'])
  })
})
