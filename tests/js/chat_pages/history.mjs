// Every page has the backend's history, however it is edited, stored or lost.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { describe, test } from 'node:test'
import { ConversationTransport } from 'riverbus/ai'
import { FAILURE, NEVER, database, echo, messageOf, recite, say, shows, site, textOf, until } from './site.mjs'

const OLD = ['q1', 'a1', 'q2', 'a2'].map((id) => messageOf(id, id.startsWith('q') ? 'user' : 'assistant'))
const isTurn = (url, init) => url.startsWith('/api') && init.method === 'POST'

for (const hasLoad of [false, true]) {
  // A page waits 3 s for the text of `onError`. With all tests at once, a busy machine delays the backend for longer.
  describe(hasLoad ? 'with load and save' : 'with the bus alone', { concurrency: 2 }, () => {
    function siteOf(t, generate, { rows = [], ...options } = {}) {
      const { load, save } = database([...rows])
      return site(t, generate, { ...options, ...(hasLoad && { load, save }) })
    }

    test('a dropped answer in the option messages stays dropped, and ids are those of the app', async (t) => {
      const { open, agree } = siteOf(t, recite, { generateMessageId: randomUUID })
      const first = open()
      await first.chat.sendMessage({ text: 'q' })
      const messages = [...first.chat.messages]
      await first.chat.regenerate()
      const reloaded = open({ messages: [...messages, first.chat.lastMessage] })
      await reloaded.chat.sendMessage({ text: 'r' })
      await shows([first, reloaded], 'q', 'q', 'r', 'q/q/r')
      await agree(first, reloaded)
      assert.match(reloaded.chat.lastMessage.id, /^[0-9a-f-]{36}$/)
    })

    for (const questions of [[], ['q3']]) {
      test(`a message that only the database has is edited after ${questions.length} turns`, async (t) => {
        const { open, agree } = siteOf(t, recite, { rows: OLD })
        const pages = [open({ messages: OLD }), open({ messages: OLD }), open()]
        for (const text of questions) await pages[0].chat.sendMessage({ text })
        await pages[1].chat.sendMessage({ text: 'edited', messageId: 'q2' })
        pages.push(open({ messages: OLD }))
        await shows(pages, 'q1', 'a1', 'edited', 'q1/a1/edited')
        await agree(...pages)
      })
    }

    test('setMessages cuts off the end or edits the question, and other changes give way', async (t) => {
      const { open, agree } = siteOf(t, echo)
      const pages = [open(), open()]
      const [{ chat }] = pages
      for (const text of ['a', 'b']) await chat.sendMessage({ text })
      chat.messages = chat.messages.slice(0, 2)
      await agree(pages[1])
      await chat.sendMessage({ text: 'c' })
      await shows(pages, 'a', 're a', 'c', 're c')
      chat.messages = chat.messages.with(2, { ...messageOf('d'), id: chat.messages[2].id })
      await chat.regenerate()
      chat.messages = chat.messages.toSpliced(1, 1, messageOf('forged', 'assistant'))
      await chat.sendMessage({ text: 'e' })
      await shows(pages, 'a', 're a', 'd', 're d', 'e', 're e')
      chat.messages = []
      await chat.sendMessage({ text: 'f' })
      await shows(pages, 'f', 're f')
      await agree(...pages, open())
    })

    test('the text of onError reaches every device, also after a reload, and resumeStream tries again', async (t) => {
      let isDown = true
      const { open, agree } = siteOf(t, () => ReadableStream.from(isDown ? [FAILURE] : say('ok')), { onError: () => 'Try later' })
      const errors = []
      const pages = [open({ onError: ({ message }) => errors.push(message) }), open()]
      await pages[0].chat.sendMessage({ text: 'q' })
      pages.push(open())
      for (const { transport } of pages) await until(() => transport.state.error?.message === 'Try later')
      await agree(...pages)
      isDown = false
      await pages[2].chat.resumeStream()
      await shows(pages, 'q', 'ok')
      await agree(...pages)
      assert.deepEqual([errors, pages[0].chat.error, pages[0].transport.state.error], [['Try later'], undefined, undefined])
    })

    test('a deleted chat is empty in open pages and takes no question, and a new page starts anew', async (t) => {
      const { open, conversation } = siteOf(t, async function* ({ body }) {
        yield* say('Hel')
        if (textOf(body.turn.question) === 'q') await NEVER
      })
      let requests = 0
      const pages = [open({ intercept: (url, init, send) => ++requests && send() }), open()]
      const asking = pages[0].chat.sendMessage({ text: 'q' })
      await shows(pages, 'q', 'Hel')
      await conversation.delete()
      await until(() => pages.every(({ transport }) => transport.state.isDeleted))
      await asking
      const before = requests
      await pages[0].chat.sendMessage({ text: 'more' })
      assert.deepEqual([pages[0].chat.error.message, requests], ['this chat has been deleted', before])
      const next = open()
      await next.chat.sendMessage({ text: 'new' })
      await shows([next], 'new', 'Hel')
      assert.deepEqual(pages.flatMap(({ chat }) => chat.messages), [])
    })

    test('a page keeps its messages when answers expire, and when the log is lost', async (t) => {
      const { open, agree, atBus, ended } = siteOf(t, recite)
      let gets = 0
      const page = open({ intercept: (url, init, send) => send().finally(() => url.startsWith('/api') && !init.body && gets++) })
      await page.chat.sendMessage({ text: 'q' })
      await until(() => ended.length)
      assert.ok((await atBus('DELETE', `answers/${page.chat.lastMessage.id.replace('-answer', '')}`)).ok)
      await shows([open()], 'q', 'q')
      const before = gets
      await atBus('DELETE', 'turns')
      await until(() => gets > before)
      await page.chat.sendMessage({ text: 'r' })
      await shows([page, open()], 'q', 'q', 'r', 'q/q/r')
      await agree(page)
    })
  })
}

describe('histories', { concurrency: true }, () => {
  test('a greeting with a new id in each page is there once', async (t) => {
    const { open, agree } = site(t, recite)
    const greeted = () => open({ messages: [{ ...messageOf('hi', 'assistant'), id: randomUUID() }] })
    const first = greeted()
    await first.chat.sendMessage({ text: 'q' })
    await shows([first], 'hi', 'q', 'hi/q')
    await agree(first, greeted(), open())
  })

  test('a message that the app has written to its database appears with the next turn', async (t) => {
    const { rows, load, save } = database()
    const { open } = site(t, recite, { load, save })
    const pages = [open(), open()]
    await until(() => pages.every(({ transport }) => !transport.state.isLoading))
    rows.push(messageOf('note', 'assistant'))
    await pages[0].chat.sendMessage({ text: 'q' })
    await shows(pages, 'note', 'q', 'note/q')
  })

  test('an open page has the backend save an answer whose writer could not', async (t) => {
    const { rows, load, save } = database()
    const writer = site(t, echo, { load, save: () => Promise.reject(new Error('the database is away')) })
    const { open, agree } = site(t, echo, { name: writer.name, load, save })
    await agree(open())
    await writer.post({ turn: { id: 'a', question: messageOf('q'), after: null }, messages: [] })
    await until(() => rows.length === 2)
  })

  test('a question that has not reached the backend goes with the next, for one answer', async (t) => {
    const { open, agree } = site(t, recite)
    let isDown = true
    const page = open({ intercept: (url, init, send) => (isDown && isTurn(url, init) ? new Response('', { status: 500 }) : send()) })
    await page.chat.sendMessage({ text: 'a' })
    isDown = false
    await page.chat.sendMessage({ text: 'b' })
    await shows([page, open()], 'a', 'b', 'a/b')
    await agree(page)
  })

  test('a change that is undone gets a warning', async (t) => {
    const warn = t.mock.method(console, 'warn', () => {})
    const { chat } = site(t).open()
    for (const text of ['a', 'b']) await chat.sendMessage({ text })
    await chat.regenerate()
    assert.equal(warn.mock.callCount(), 0)
    chat.messages = chat.messages.slice(2)
    await chat.sendMessage({ text: 'c' })
    assert.match(warn.mock.calls[0].arguments[0], /setMessages was undone/)
  })

  test('resumeStream sends a refused edit again', async (t) => {
    const { open, agree } = site(t)
    let isRefused = false
    const page = open({ intercept: (url, init, send) => (isRefused && isTurn(url, init) ? new Response('Log in', { status: 401 }) : send()) })
    await page.chat.sendMessage({ text: 'q' })
    isRefused = true
    await page.chat.sendMessage({ ...messageOf('edited'), messageId: page.chat.messages[0].id })
    assert.deepEqual([page.texts(), page.transport.state.error.status], [['edited'], 401])
    isRefused = false
    await page.chat.resumeStream()
    assert.deepEqual(page.texts(), ['edited', 're edited'])
    await agree(page)
  })

  for (const [deploys, end] of [[1, 'complete'], [9, 'cancelled']]) {
    test(`with resume, an answer that meets ${deploys} deploys ends as ${end}`, async (t) => {
      const { open, conversation, agree } = site(t)
      let runs = 0
      async function answer(body) {
        const deploy = new AbortController()
        async function* generate() {
          if (++runs > deploys) return yield* say('done')
          deploy.abort()
          await NEVER
        }
        await conversation.ask(body)
        conversation.answer(body, generate, { signal: deploy.signal, retryWithin: 0 }).catch(() => {})
        return new Response(null, { status: 202 })
      }
      const refusal = ({ message, status }) => new Response(message, { status })
      const intercept = (url, init, send) => (isTurn(url, init) ? answer(JSON.parse(init.body)).catch(refusal) : send())
      const pages = [0, 1].map(() => open({ intercept, options: { resume: true } }))
      await pages[0].chat.sendMessage({ text: 'q' })
      await agree(...pages)
      assert.deepEqual([runs, Object.values(pages[0].transport.state.ends)], [Math.min(deploys, 3) + 1, [end]])
      assert.equal(pages[0].states.some(({ error }) => error), end !== 'complete')
    })
  }

  test("a resume that arrives after another device's has failed runs no model", async (t) => {
    const { open, agree, atBus, ended } = site(t, () => ReadableStream.from([FAILURE]))
    const sent = Promise.withResolvers()
    const arrival = Promise.withResolvers()
    async function delay(send) {
      sent.resolve()
      await arrival.promise
      return send()
    }
    const quick = open()
    const slow = open({ intercept: (url, init, send) => (isTurn(url, init) ? delay(send) : send()) })
    await quick.chat.sendMessage({ text: 'q' })
    await until(() => slow.transport.state.error && !slow.transport.state.isLoading)
    const resuming = slow.chat.resumeStream()
    await sent.promise
    await quick.chat.resumeStream()
    await until(() => ended.length === 2)
    arrival.resolve()
    await resuming
    await agree(quick, slow)
    const entries = await (await atBus('GET', 'turns?offset=-1')).json()
    assert.equal(entries.filter(({ resumes }) => resumes).length, 1)
    await until(() => slow.transport.state.error?.code === 'failed')
  })

  test('bad options are refused', () => {
    for (const bad of [{ resume: 'yes' }, { runsTools: 0 }, { safeToRepeat: 'place' }]) {
      assert.throws(() => new ConversationTransport({ id: '1', ...bad }), /must be .*, got/)
    }
  })
})
