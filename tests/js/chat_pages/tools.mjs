// A page's tools run once, and its outputs and approvals reach the backend.

import assert from 'node:assert/strict'
import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { lastAssistantMessageIsCompleteWithApprovalResponses, lastAssistantMessageIsCompleteWithToolCalls } from 'ai'
import { NEVER, call, calling, database, messageOf, recite, say, shows, site, until } from './site.mjs'

const ASKED_ELSEWHERE = { turn: { id: 'a', question: messageOf('q'), after: null }, messages: [messageOf('q')] }
const SLOW_NETWORK_MS = 1300 // longer than a page waits for the first claim
const tool = () => 'x'
const twoAtOnce = ({ body }) => ReadableStream.from(body.turn.question.role === 'user' ? [call('c0'), call('c1')] : say('.'))

describe('tools of the page', { concurrency: true }, () => {
  test('after a reload before the calls, one of the pages runs them, and none is ready before', async (t) => {
    const { open, post, ended, agree } = site(t, twoAtOnce)
    await post(ASKED_ELSEWHERE)
    await until(() => ended.length)
    const pages = [open({ tool }), open({ tool }), open({ options: { runsTools: false } })]
    await shows(pages, 'q', 'xx.')
    await agree(...pages)
    assert.deepEqual(pages.map(({ calls }) => String(calls)).sort(), ['', '', 'c0,c1'])
    const loaded = pages.find(({ calls }) => calls.length).states.filter(({ isLoading }) => !isLoading)
    assert.equal(loaded[0].status, 'submitted')
  })

  test('calls that a dead page has claimed are listed, and any device can finish them', async (t) => {
    const { open } = site(t, twoAtOnce)
    const dead = open({ tool: () => NEVER })
    dead.chat.sendMessage({ text: 'q' })
    await until(() => dead.calls.length)
    const page = open({ tool })
    await until(() => page.transport.state.unfinishedCalls.length === 2)
    dead.leave()
    const { unfinishedCalls } = page.transport.state
    assert.deepEqual(unfinishedCalls[0], { toolCallId: 'c0', toolName: 'place', input: { of: 'c0' } })
    for (const { toolCallId, toolName } of unfinishedCalls) await page.chat.addToolOutput({ tool: toolName, toolCallId, output: '?' })
    await shows([page], 'q', '??.')
    assert.deepEqual([page.calls, page.transport.state.unfinishedCalls], [[], []])
  })

  test('a page leaves the second call to one that is slow to claim it', async (t) => {
    const { open } = site(t, twoAtOnce)
    const delay = () => until(() => other.transport.state.unfinishedCalls.length).then(() => sleep(SLOW_NETWORK_MS))
    const intercept = (url, init, send) => (init.body?.includes('"claim":{"toolCallId":"c1"') ? delay().then(send) : send())
    const [asker, other] = [open({ tool, intercept }), open({ tool })]
    await until(() => !other.transport.state.isLoading)
    await asker.chat.sendMessage({ text: 'q' })
    await shows([asker, other], 'q', 'xx.')
  })

  test('a route that stores each posted question gets a large one whole with a claim', async (t) => {
    const claims = []
    const intercept = (url, init, send) => send().finally(() => init.body?.includes('"claim"') && claims.push(JSON.parse(init.body)))
    await site(t, calling(1)).open({ tool, intercept }).chat.sendMessage({ text: 'q'.repeat(300000) })
    assert.deepEqual(claims.map(({ turn }) => turn.question.parts[0].text.length), [300000])
  })

  test('a call that is safe to repeat runs again', async (t) => {
    const { open } = site(t, calling(1))
    const dead = open({ tool: () => NEVER })
    dead.chat.sendMessage({ text: 'q' })
    await until(() => dead.calls.length)
    dead.leave()
    await shows([open({ tool, options: { safeToRepeat: ['place'] } })], 'q', 'x.')
  })

  test('an asker whose claim comes too late does not run the call', async (t) => {
    const { open, agree } = site(t, calling(1))
    const intercept = (url, init, send) => (init.body?.includes('"claim"') ? until(() => other.calls.length).then(send) : send())
    const [asker, other] = [open({ tool, intercept }), open({ tool })]
    await asker.chat.sendMessage({ text: 'q' })
    await shows([asker, other], 'q', 'x.')
    await agree(asker, other)
    assert.deepEqual([asker.calls, other.calls, asker.chat.error], [[], ['c0'], undefined])
  })

  test('an equal call with the same id in a later step runs too', async (t) => {
    const again = ({ body }) => ReadableStream.from(body.turn.question.parts.length < 4 ? [{ type: 'start-step' }, call('c')] : say('.'))
    const { open, agree } = site(t, again)
    const page = open({ tool: () => String(page.calls.length) })
    await page.chat.sendMessage({ text: 'q' })
    await shows([page], 'q', '12.')
    await agree(page)
  })

  test('the question of an answer with 20 calls is there after a reload', async (t) => {
    const { open, agree } = site(t, calling(20))
    const page = open({ tool })
    await page.chat.sendMessage({ text: 'q' })
    await shows([page, open(), open({ last: 1 })], 'q', `${'x'.repeat(20)}.`)
    await agree(page)
    assert.equal(page.calls.length, 20)
  })

  test('an output that is not sent at once goes with the next question', async (t) => {
    const { open, agree } = site(t, (job) => (job.body.messages.length === 1 ? calling(1)(job) : recite(job)))
    const page = open({ tool, sendAutomaticallyWhen: undefined })
    for (const text of ['q', 'r']) await page.chat.sendMessage({ text })
    assert.deepEqual(page.texts(), ['q', 'x', 'r', 'q/x/r'])
    await agree(page, open())
  })

  test('three devices approve before the answer has ended: one payment, and no error', async (t) => {
    const approved = Promise.withResolvers()
    let payments = 0
    const { open, agree } = site(t, async function* ({ body }) {
      if (body.turn.question.role === 'assistant') return yield { type: 'tool-output-available', toolCallId: 'c', output: `paid ${++payments}` }
      yield* [call('c'), { type: 'tool-approval-request', toolCallId: 'c', approvalId: 'a' }]
      await approved.promise
    })
    const pages = [0, 1, 2].map(() => open({ sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithApprovalResponses }))
    pages[0].chat.sendMessage({ text: 'q' })
    for (const { chat } of pages) {
      await until(() => chat.lastMessage?.parts[0]?.approval)
      await chat.addToolApprovalResponse({ id: 'a', approved: true })
    }
    approved.resolve()
    await shows(pages, 'q', 'paid 1')
    await agree(...pages)
    assert.deepEqual([payments, pages.filter(({ chat, states }) => chat.error || states.some(({ error }) => error))], [1, []])
  })
})

describe('Stop while a tool of the page runs', { concurrency: true }, () => {
  /** Asks in a new page, and returns when its first tool runs. The tool ends at `release`. */
  async function holdTool(open, options) {
    const { promise, resolve: release } = Promise.withResolvers()
    const finishes = []
    const page = open({ tool: () => promise, onFinish: ({ isAbort }) => finishes.push(isAbort), options })
    page.chat.sendMessage({ text: 'q' })
    await until(() => page.calls.length)
    return { page, finishes, release: () => release('x') }
  }

  for (const stopper of ['the same page', 'another device']) {
    test(`by ${stopper}: no tool and no model follows, and all devices get the output`, async (t) => {
      const asked = []
      const { open, agree } = site(t, (job) => {
        asked.push(job.body.turn.question.parts[0].text)
        return asked.at(-1) === 'r' ? recite(job) : twoAtOnce(job)
      })
      const other = open({ tool })
      const { page, finishes, release } = await holdTool(open)
      await until(() => other.transport.state.unfinishedCalls.length === 2)
      await (stopper === 'the same page' ? page : other).transport.stop()
      await until(() => page.transport.state.status === 'ready' && page.chat.status === 'ready')
      release()
      await shows([page, other, open()], 'q', 'x')
      await other.chat.sendMessage({ text: 'r' })
      await shows([page, other], 'q', 'x', 'r', 'q/x/r')
      await agree(page, other)
      assert.deepEqual([page.calls, other.calls, finishes, asked], [['c0'], [], [true], ['q', 'r']])
    })
  }

  test('the output of the last call starts no further step', async (t) => {
    const { open, ended } = site(t, calling(4))
    const { page, release } = await holdTool(open)
    await until(() => ended.length)
    await page.transport.stop()
    release()
    await shows([page, open()], 'q', 'x')
    await sleep(SLOW_NETWORK_MS)
    assert.deepEqual([page.calls, page.texts(), page.transport.state.status], [['c0'], ['q', 'x'], 'ready'])
  })

  test('after a reload, not even a call that is safe to repeat runs, but an output continues the answer', async (t) => {
    const { open, ended } = site(t, calling(1))
    const options = { safeToRepeat: ['place'] }
    const { page } = await holdTool(open, options)
    await until(() => ended.length)
    await page.transport.stop()
    page.leave()
    const reloaded = open({ tool, options })
    await until(() => reloaded.transport.state.unfinishedCalls.length)
    await reloaded.chat.addToolOutput({ tool: 'place', toolCallId: 'c0', output: '?' })
    await shows([reloaded], 'q', '?.')
    assert.deepEqual(reloaded.calls, [])
  })

  test('a tool may call stop and wait for it', async (t) => {
    const { open, ended } = site(t, calling(4))
    const page = open({ tool: () => page.transport.stop().then(() => 'x') })
    await page.chat.sendMessage({ text: 'q' })
    await until(() => ended.length)
    await sleep(SLOW_NETWORK_MS)
    assert.deepEqual([page.calls, page.chat.lastMessage.parts.filter(({ toolCallId }) => toolCallId).length], [['c0'], 1])
  })
})

describe('a database that changes the input of a running call', { concurrency: true }, () => {
  const changes = {
    'reorders keys': ({ b, a }) => ({ a: { c: a.c, d: a.d }, b }),
    'redacts a value': (input) => ({ ...input, b: '***' }),
  }
  for (const [name, change] of Object.entries(changes)) {
    test(`it ${name}, and is down until the page has asked for the history again`, async (t) => {
      const { rows, load, save } = database()
      const changed = (message) => ({ ...message, parts: message.parts.map((part) => (part.input ? { ...part, input: change(part.input) } : part)) })
      // Only a save within a GET succeeds. If a retry of the writer's save did, the page would have no reason to ask again.
      const isInGet = new AsyncLocalStorage()
      const saveUnlessDown = (messages) => (isInGet.getStore() ? save(messages.map(changed)) : Promise.reject(new Error('down')))
      const first = [{ type: 'start-step' }, { ...call('c0'), input: { b: 1, a: { d: 2, c: 3 } } }]
      const generate = ({ body }) => ReadableStream.from(body.turn.question.role === 'user' ? first : say('.'))
      const { open } = site(t, generate, { load, save: saveUnlessDown })
      const calls = []
      const page = open({
        intercept: (url, init, send) => isInGet.run(url === '/api/chat/1' && init.method === 'GET', send),
        onToolCall: ({ toolCall }) => void calls.push(toolCall.toolCallId),
        sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithToolCalls,
      })
      await page.chat.sendMessage({ text: 'q' })
      await until(() => rows.length && JSON.stringify(page.chat.lastMessage) === JSON.stringify(rows.at(-1)))
      await sleep(SLOW_NETWORK_MS)
      await page.chat.addToolOutput({ tool: 'place', toolCallId: 'c0', output: 'x' })
      await shows([page], 'q', 'x.')
      assert.deepEqual(calls, ['c0'])
    })
  }
})

test('a page that has not asked runs a call whose large message it has to fetch first', async (t) => {
  const [answering, fetching] = [Promise.withResolvers(), Promise.withResolvers()]
  const { open, post, ended } = site(t, async function* ({ body }) {
    if (body.turn.question.role === 'assistant') return yield* say('.')
    await answering.promise
    yield* [...say('x'.repeat(300000)), call('c0')]
  })
  const intercept = (url, init, send) => (String(url).includes('/messages/') ? fetching.promise.then(send) : send())
  await post(ASKED_ELSEWHERE)
  const page = open({ tool, intercept })
  await until(() => !page.transport.state.isLoading)
  answering.resolve()
  await until(() => ended.length)
  await sleep(SLOW_NETWORK_MS)
  fetching.resolve()
  await until(() => page.calls.length)
})
