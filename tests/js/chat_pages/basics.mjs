// Questions and answers on several devices.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { Conversation } from 'riverbus/ai/server'
import { createToken } from 'riverbus/server'
import { FAILURE, JSON_TYPE, bodyOf, echo, recite, say, secret, shows, site, streams, textOf, turnOf, until } from './site.mjs'

describe('conversations', { concurrency: true }, () => {
  test('500 turns open by reading 20, and earlier ones can be loaded', async (t) => {
    const { atBus, open, conversation } = site(t)
    const expired = (turn) => ({ type: 'answer', turn, message: { id: `${turn}-answer`, role: 'assistant', parts: [] }, end: 'expired' })
    const ids = Array.from({ length: 499 }, (_, number) => String(number))
    await atBus('PUT', 'turns', ids.flatMap((id) => [turnOf(id), expired(id)]))
    await conversation.ask(bodyOf('499'))
    await conversation.answer(bodyOf('499'), echo)
    const urls = []
    const page = open({ intercept: (url, init, send) => urls.push(url) && send() })
    const count = (pattern) => urls.filter((url) => pattern.test(url)).length
    await until(() => !page.transport.state.isLoading)
    assert.deepEqual([page.texts()[0], page.texts().at(-1), page.transport.state.ends['480-answer']], ['480', 're 499', 'expired'])
    assert.deepEqual([/api/, /answers/, /turns.*(last|=-1)/, /last%3A42$/].map(count), [1, 0, 1, 1])
    await page.transport.loadEarlier()
    assert.deepEqual([page.texts()[0], page.texts().length, count(/answers/), page.transport.state.hasEarlier], ['460', 80, 0, true])
  })

  test('a turn between the history and following it is shown', async (t) => {
    const { open, post } = site(t)
    const intercept = (url, init, send) => send().finally(() => url.includes('last') && post(bodyOf('a')))
    await shows([open({ intercept })], 'a', 're a')
  })

  test('questions at the same time get one order, and so do an edit and a regeneration', async (t) => {
    const { open, conversation } = site(t)
    const pages = [open(), open()]
    await Promise.all(pages.map(({ chat }, number) => chat.sendMessage({ text: `q${number}` })))
    const stored = await conversation.messages()
    assert.equal(stored.length, 4)
    await shows(pages, ...stored.map(textOf))
    await pages[0].chat.sendMessage({ text: 'edited', messageId: stored[0].id })
    await shows(pages, 'edited', 're edited')
    await Promise.all(pages.map(({ chat }) => chat.regenerate()))
    const late = open({ last: 1 })
    await shows([...pages, late], 'edited', 're edited')
    assert.equal(late.transport.state.hasEarlier, false)
  })

  test('a client tool runs on one device, and restarts before and behind it join no attempts', async (t) => {
    const { open, ended } = site(t, async function* ({ attempt, body }) {
      if (attempt === 1) {
        yield* say('wrong')
        await until(() => pages.every((page) => page.texts()[1]?.endsWith('wrong')))
        yield FAILURE
      }
      if (body.turn.question.role === 'assistant') return yield* say('.')
      yield* [...say('In '), { type: 'tool-input-available', toolCallId: 'c', toolName: 'place', input: {} }]
    })
    const pages = [open({ tool: () => 'Oslo' }), open({ tool: () => 'Oslo' })]
    pages[0].chat.sendMessage({ text: 'where' })
    await until(() => ended.length === 2)
    await shows([...pages, open()], 'where', 'In Oslo.')
    assert.deepEqual([pages.flatMap(({ calls }) => calls), ended[1]], [['c'], ['complete', 'In Oslo.']])
  })

  test('another device can approve a tool', async (t) => {
    const { open } = site(t, async function* ({ body }) {
      if (body.turn.question.role === 'assistant') return yield { type: 'tool-output-available', toolCallId: 'c', output: 'paid' }
      yield { type: 'tool-input-available', toolCallId: 'c', toolName: 'pay', input: {} }
      yield { type: 'tool-approval-request', toolCallId: 'c', approvalId: 'a' }
    })
    const [asker, other] = [open(), open()]
    await asker.chat.sendMessage({ text: 'pay' })
    await until(() => other.transport.state.ends[asker.chat.lastMessage.id])
    await other.chat.addToolApprovalResponse({ id: 'a', approved: true })
    await other.chat.sendMessage()
    await shows([asker, other], 'pay', 'paid')
  })

  test('leaving stops nothing, Stop does, and the backend gets the message', async (t) => {
    const left = Promise.withResolvers()
    let signal
    const { open, ended } = site(t, async function* ({ abortSignal }) {
      signal = abortSignal
      yield* say('Hel')
      await left.promise
      yield* say('lo')
      await new Promise(() => {})
    })
    const [asker, other] = [open(), open()]
    asker.chat.sendMessage({ text: 'q' })
    await shows([asker, other], 'q', 'Hel')
    asker.leave()
    left.resolve(await asker.chat.stop())
    await shows([other], 'q', 'Hello')
    assert.equal(other.transport.state.status, 'streaming')
    await other.transport.stop()
    await until(() => ended.length && other.transport.state.status === 'ready')
    assert.deepEqual([ended, signal.aborted], [[['stopped', 'Hello']], true])
  })

  test('a repeated request starts one model', async (t) => {
    const generate = t.mock.fn(echo)
    const { post, open, ended } = site(t, generate)
    const responses = await Promise.all([post(bodyOf('a')), post(bodyOf('a'))])
    await until(() => ended.length)
    responses.push(await post(bodyOf('a')))
    await shows([open()], 'a', 're a')
    assert.deepEqual([responses.map(({ status }) => status), generate.mock.callCount(), ended.length], [[202, 202, 202], 1, 1])
  })

  test('a job fails at each report of a failure, and writes no deleted answer', async (t) => {
    const { conversation, atBus } = site(t)
    await conversation.ask(bodyOf('a'))
    for (const report of [FAILURE, { type: 'abort' }, { type: 'finish', finishReason: 'error' }]) {
      await assert.rejects(conversation.answer(bodyOf('a'), () => ReadableStream.from([...say('x'), report])), /model has failed/)
    }
    assert.equal(textOf((await conversation.answer(bodyOf('a'), echo)).message), 're a')
    assert.equal(textOf((await conversation.answer(bodyOf('a'), assert.fail)).message), 're a')
    await atBus('DELETE', 'answers/a')
    assert.deepEqual(await conversation.answer(bodyOf('a'), assert.fail), { end: 'absent', message: undefined })
    assert.equal((await atBus('HEAD', 'answers/a')).status, 404)
  })

  test('a dead backend gives a clear error, and the question can be sent again', async (t) => {
    let isDead = true
    const intercept = (url, init, send) => (isDead && url.startsWith('/api') ? Promise.reject(new TypeError('no')) : send())
    const page = site(t).open({ intercept })
    await until(() => /backend is not available/.test(page.transport.state.error))
    isDead = false
    await until(() => !page.transport.state.isLoading && !page.transport.state.error)
    isDead = true
    await page.chat.sendMessage({ text: 'q' })
    await until(() => page.transport.state.status === 'error')
    assert.match(String(page.chat.error), /StreamError: the backend is not available/)
    isDead = false
    await page.chat.regenerate()
    await shows([page], 'q', 're q')
  })

  test('a refused token is replaced, and messages from a database stay', async (t) => {
    const { open, atBus, conversation } = site(t)
    await atBus('PUT', 'turns', [null, { id: 'odd' }, turnOf('a')])
    const stale = [Response.json({ ...(await conversation.open()), token: createToken('an earlier secret') })]
    const messages = [turnOf('old').question, turnOf('a').question, { ...turnOf('kept').question, id: 'a-answer', role: 'assistant' }]
    const page = open({ messages, intercept: (url, init, send) => stale.pop() ?? send() })
    await page.chat.sendMessage({ text: 'b' })
    await shows([page], 'old', 'a', 'kept', 'b', 're b')
  })

  /** Opens a page that may not read a running answer. It would get an ended one from the log, without reading that stream. */
  async function refusedAnswer(t) {
    const end = Promise.withResolvers()
    t.after(end.resolve)
    const { open, post } = site(t, async function* () {
      yield* say('Hel')
      await end.promise
      yield* say('lo')
    })
    await post(bodyOf('a'))
    let isRefused = true
    const page = open({ intercept: (url, init, send) => (isRefused && url.includes('answers') ? new Response('', { status: 403 }) : send()) })
    await until(() => page.transport.state.error?.status === 403 && !page.transport.state.isLoading)
    return { page, logIn: () => (isRefused = false), endAnswer: end.resolve }
  }

  test('an answer that was refused is read again after a new login', async (t) => {
    const { page, logIn, endAnswer } = await refusedAnswer(t)
    logIn()
    await page.chat.resumeStream()
    await shows([page], 'a', 'Hel')
    assert.equal(page.transport.state.error, undefined)
    endAnswer()
    await shows([page], 'a', 'Hello')
  })

  test('an answer that was refused is shown without an error once the log has it', async (t) => {
    const { page, endAnswer } = await refusedAnswer(t)
    endAnswer()
    await shows([page], 'a', 'Hello')
    assert.deepEqual([page.transport.state.status, page.transport.state.error], ['ready', undefined])
  })

  test('questions before the history has loaded each give the model what came before them', async (t) => {
    const { open, conversation, ended } = site(t, async function* (job) {
      jobs.push(job)
      await until(() => jobs.length === 2)
      yield* recite(job)
    })
    await conversation.ask(bodyOf('a'))
    await conversation.answer(bodyOf('a'), echo)
    const jobs = []
    const { chat } = open()
    await Promise.all(['b', 'c'].map((text) => chat.sendMessage({ text })))
    await until(() => ended.length === 2)
    assert.deepEqual(ended.map(([, text]) => text).sort(), ['a/re a/b', 'a/re a/b/c'])
  })

  test('bad input is refused, and a page may not write', async (t) => {
    const { post, conversation } = site(t, assert.fail)
    const { question } = turnOf('a')
    const badMessages = [null, [{ ...question, role: 'system' }], [{ ...question, parts: [{ type: 'text', text: {} }] }]]
    for (const body of [null, {}, bodyOf('../a'), ...badMessages.map((messages) => ({ ...bodyOf('a'), messages }))]) {
      const response = await post(body)
      assert.match(`${response.status} ${await response.text()}`, /^400 .* must /)
    }
    assert.deepEqual(await conversation.messages(), [])
    for (const name of ['chat/', 'chat/*', 'chat/..', undefined]) assert.throws(() => new Conversation(name, { streams, secret }), /must/)
    const { url, token } = await conversation.open()
    for (const request of [{ body: '{}', headers: JSON_TYPE }, { headers: { 'Stream-Closed': 'true' } }]) {
      const headers = { ...request.headers, Authorization: `Bearer ${token}` }
      assert.equal((await fetch(`${url}/turns`, { ...request, method: 'POST', headers })).status, 403)
    }
  })
})
