// A tool call runs at most once, and only some failures are retried. A tool that never returns stands for a dead backend.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { ToolLoopAgent, createUIMessageStream, jsonSchema, smoothStream, toUIMessageStream } from 'ai'
import { BREAK, agent, bodyOf, call, counted, message, modelOf, never, refusal, say, secret, shown, site, streams, until } from './conversation_backend_kit.mjs'
import { Conversation as SecondCopy } from './second-copy/ai-server.js'

const BROKEN = [...say('wrong'), BREAK]
const PAGE_TOOL = { inputSchema: jsonSchema({ type: 'object' }) }
const question = () => bodyOf(message('q'))
const asChunks = (generate, options) => (job) => toUIMessageStream({ stream: generate(job).stream, ...options })
const withCalls = (answer, change) => ({ ...answer, parts: answer.parts.map((part) => (part.toolCallId ? { ...part, ...change(part) } : part)) })

/** Lets the model ask for a payment, and returns its message as a page has it after the approval. */
async function approved(chat, pay) {
  pay.needsApproval = true
  await chat.post(question(), agent(modelOf([call('pay')]), { pay }))
  return withCalls((await chat.record()).message, ({ approval }) => ({ state: 'approval-responded', approval: { ...approval, approved: true } }))
}

/** Runs a job until a condition holds, and then runs it again. Returns the second result. */
async function takeOver(chat, body, generate, holds) {
  const first = chat.backend().answer(body, generate)
  await until(holds)
  const second = await chat.backend().answer(body, generate)
  assert.equal((await first).end, 'superseded')
  return second
}

describe('tools', { concurrency: 16 }, () => {
  const styles = {
    streamText: agent,
    chunks: (model, tools) => asChunks(agent(model, tools)),
    'a slow transform': (model, tools) => agent(model, tools, { experimental_transform: smoothStream({ delayInMs: 50 }) }),
    'own integrations': (model, tools) => (job) => agent(model, tools, { telemetry: { integrations: [job.telemetry] } })(job),
    'unrecorded outputs': (model, tools) => agent(model, tools, { telemetry: { recordOutputs: false } }),
    ToolLoopAgent: (model, tools) => ({ messages }) => new ToolLoopAgent({ model, tools }).stream({ messages }),
  }
  for (const [name, style] of Object.entries(styles)) {
    test(`an approved payment is made once though the provider fails twice: ${name}`, async () => {
      const [chat, pay] = [site(), counted()]
      const model = modelOf(BROKEN, BROKEN, say('done'))
      await chat.post(bodyOf(await approved(chat, pay)), style(model, { pay }))
      assert.deepEqual([pay.runs, await chat.history()], [1, ['q', 'paid done']])
      assert.match(JSON.stringify(model.doStreamCalls[2].prompt), /paid/)
    })

    test(`finished steps are kept, though their calls share an id: ${name}`, async () => {
      const [chat, pay] = [site(), counted(() => `paid${pay.runs}`)]
      const model = modelOf([...say('I pay now'), call('pay')], [call('pay')], BROKEN, [call('pay')], BROKEN, say('done'))
      await chat.post(question(), style(model, { pay }))
      assert.deepEqual(await chat.history(), ['q', 'I pay now paid1 paid2 paid3 done'])
    })
  }

  test('two devices approve, one payment follows, and a page changes no input', async () => {
    const [chat, pay] = [site(), counted((input) => JSON.stringify(input))]
    const answer = withCalls(await approved(chat, pay), () => ({ input: { cents: 9 } }))
    const send = async () => (await chat.post(bodyOf(answer), agent(modelOf(say('done')), { pay }))).status
    assert.deepEqual([(await Promise.all([send(), send()])).sort(), await send()], [[202, 409], 409])
    assert.deepEqual([pay.runs, await chat.history()], [1, ['q', '{} done']])
  })

  test('of parallel calls, a finished one is kept, an interrupted one is unknown, and a safe one runs again', async () => {
    const chat = site({ safeToRepeat: ['look'] })
    const slow = counted(async function* () {
      yield 'half'
      await never()
    })
    const tools = { pay: counted(), slow, look: counted(() => (tools.look.runs === 1 ? never() : 'seen')) }
    const model = modelOf([call('pay', 'a'), call('slow', 'b'), call('look', 'c')], [call('slow', 'd'), call('look', 'c')], say('done'))
    const body = await chat.enqueue()
    const hasResult = async () => slow.runs && tools.look.runs && (await chat.read(`journals/${body.turn.id}`)).some(({ output }) => output)
    const result = await takeOver(chat, body, agent(model, tools), hasResult)
    assert.match(shown(result.message), /^paid unknown .*was not run.* seen done$/)
    assert.deepEqual(Object.values(tools).map(({ runs }) => runs), [1, 1, 2])
  })

  for (const [safeToRepeat, expected] of [[[], 'unknown done'], [['pay'], 'paid done']]) {
    test(`an approved call that is interrupted gives: ${expected}`, async () => {
      const [chat, pay] = [site({ safeToRepeat }), counted(() => (pay.runs === 1 ? never() : 'paid'))]
      const body = await chat.enqueue(await approved(chat, pay))
      const result = await takeOver(chat, body, agent(modelOf(say('done')), { pay }), () => pay.runs)
      assert.equal(shown(result.message), expected)
    })
  }

  test('a job that is frozen before it records a start does not run its tool afterwards', async () => {
    const [chat, pay] = [site(), counted()]
    const [frozen, thawed] = [Promise.withResolvers(), Promise.withResolvers()]
    async function freezing(url, init) {
      if (init.headers['Stream-Writer'] === 'renew') return never() // so only the guard's check can tell it
      if (url.includes('journals') && init.body?.startsWith('{"type":"start"')) {
        frozen.resolve()
        await thawed.promise
      }
      return fetch(url, init)
    }
    const generate = agent(modelOf([call('pay')], [call('pay')], say('done')), { pay })
    const body = await chat.enqueue()
    const first = chat.backend({ fetch: freezing }).answer(body, generate, { lease: 99 })
    await frozen.promise
    await until(async () => (await chat.history())[1] === 'input-available')
    thawed.resolve(await chat.backend().answer(body, generate))
    assert.deepEqual([(await first).end, pay.runs, await chat.history()], ['superseded', 1, ['q', 'paid done']])
  })

  test('a turn resumes a cancelled answer, and a late job then does nothing', async () => {
    const [chat, pay, deploy] = [site(), counted(), new AbortController()]
    const generate = agent(modelOf([call('pay')], [...say('wrong'), never()], say('done')), { pay })
    const body = await chat.enqueue()
    const job = chat.backend().answer(body, generate, { signal: deploy.signal, retryWithin: 0 })
    await until(async () => (await chat.history())[1] === 'paid wrong')
    deploy.abort()
    await assert.rejects(job, { name: 'AbortError' })
    await chat.post(bodyOf({ ...(await chat.record()).message, parts: [] }, { resumes: true }), generate)
    assert.equal((await chat.backend().answer(body, assert.fail)).end, 'superseded')
    assert.deepEqual([pay.runs, await chat.history()], [1, ['q', 'paid done']])
  })

  test('a call is unknown after a Stop, until its tool returns', async () => {
    const result = Promise.withResolvers()
    const [chat, pay] = [site(), counted(() => result.promise)]
    const body = bodyOf(await approved(chat, pay))
    const ends = []
    const work = chat.post(body, agent(modelOf(say('wrong')), { pay }), { onEnd: (ended) => ends.push([ended.end, shown(ended.message)]) })
    await until(() => pay.runs)
    await chat.backend().stop(body.turn.id)
    await until(() => ends.length)
    result.resolve('paid')
    await work
    assert.deepEqual([ends, await chat.history()], [[['stopped', 'unknown']], ['q', 'paid']])
  })

  test('a new question shows the model the payment of an answer that waits for a retry', async () => {
    const [chat, model] = [site(), modelOf(say('done'))]
    await assert.rejects(chat.backend().answer(await chat.enqueue(), agent(modelOf([call('pay')], BROKEN), { pay: counted() })))
    await chat.post(bodyOf(message('next')), agent(model))
    assert.match(JSON.stringify(model.doStreamCalls[0].prompt), /paid/)
  })

  test('a new question shows the model a payment that is still running', async () => {
    const result = Promise.withResolvers()
    const [chat, pay, model] = [site(), counted(() => result.promise), modelOf(say('wait'))]
    const work = chat.post(bodyOf(await approved(chat, pay)), agent(modelOf(say('done')), { pay }))
    await until(() => pay.runs)
    await chat.post(bodyOf(message('next')), agent(model, { pay }))
    result.resolve('paid')
    await work
    assert.match(JSON.stringify(model.doStreamCalls[0].prompt), /still running/)
    assert.deepEqual([pay.runs, await chat.history()], [1, ['q', 'paid done', 'next', 'wait']])
  })

  test('a database that goes back to before an approval causes no second payment, even with a short ttl', async () => {
    const versions = [[]]
    const [chat, pay] = [site({ ttl: 5, load: () => versions.at(-1), save: (messages) => versions.push(messages) }), counted()]
    const answer = await approved(chat, pay)
    await chat.post(bodyOf(answer), agent(modelOf(say('done')), { pay }))
    versions.pop()
    await assert.rejects(chat.enqueue(answer), { status: 409, message: /lacks the result/ })
    assert.equal(Number((await chat.atBus('HEAD', 'turns')).headers.get('stream-ttl')), 7 * 86400)
  })

  test('an approved call that never began does not block later questions', async () => {
    const [chat, pay] = [site(), counted()]
    const { turn } = await chat.enqueue(await approved(chat, pay))
    await chat.backend().stop(turn.id)
    await chat.post(bodyOf(message('next')), agent(modelOf(say('done')), { pay }))
    assert.deepEqual([pay.runs, (await chat.history()).at(-1)], [0, 'done'])
  })

  const unsafeStyles = {
    'telemetry is off': (model, tools) => agent(model, tools, { telemetry: { isEnabled: false } }),
    'inputs are not recorded': (model, tools) => agent(model, tools, { telemetry: { recordInputs: false } }),
    'the app ignores our messages': (model, tools) => agent(model, tools, { messages: [{ role: 'user', content: 'q' }] }),
    'the calls are not shown': (model, tools) =>
      async function* (job) {
        for await (const chunk of asChunks(agent(model, tools))(job)) if (!chunk.toolCallId) yield chunk
      },
  }
  for (const [name, style] of Object.entries(unsafeStyles)) {
    test(`an answer fails for good, and pays once, if ${name}`, async () => {
      const [chat, pay, body] = [site(), counted(), question()]
      await chat.post(body, style(modelOf([call('pay')], BROKEN, [call('pay', 'd')], say('done')), { pay }))
      assert.deepEqual([pay.runs, (await chat.backend().answer(body, assert.fail)).end], [1, 'failed'])
    })
  }

  test('plain chunks get no second attempt at an approved call', async (t) => {
    const chat = site()
    const generate = t.mock.fn(() => new ReadableStream())
    const result = await takeOver(chat, await chat.enqueue(await approved(chat, counted())), generate, () => generate.mock.callCount())
    assert.deepEqual([result.end, shown(result.message), generate.mock.callCount()], ['failed', 'unknown', 1])
  })

  test('a first call that the app forces is not made again', async () => {
    const [chat, pay] = [site(), counted()]
    const prepareStep = ({ stepNumber }) => (stepNumber ? {} : { toolChoice: { type: 'tool', toolName: 'pay' } })
    await chat.post(question(), agent(modelOf([call('pay')], BROKEN, [call('pay', 'd')], say('done')), { pay }, { prepareStep }))
    assert.deepEqual([pay.runs, (await chat.record()).end], [1, 'complete'])
  })

  test("a sub-agent's calls belong to the tool that runs it", async () => {
    const [chat, pay] = [site(), counted()]
    const delegate = counted(() => agent(modelOf([call('pay')], say('delegated')), { pay })({ messages: [{ role: 'user', content: 'x' }] }).text)
    await chat.post(question(), agent(modelOf([call('delegate')], BROKEN, say('done')), { delegate }))
    assert.deepEqual([pay.runs, await chat.history()], [1, ['q', 'delegated done']])
  })

  test('the calls of merged runs are kept', async () => {
    const [chat, pay, mail] = [site(), counted(), counted(() => 'sent')]
    const runs = [agent(modelOf([call('pay')], []), { pay }), agent(modelOf([call('mail')], BROKEN, say('done')), { mail })]
    const generate = (job) =>
      createUIMessageStream({
        async execute({ writer }) {
          for (const run of runs) await new Promise((onEnd) => writer.merge(asChunks(run, { onEnd })(job)))
        },
      })
    await chat.post(question(), generate)
    assert.deepEqual([pay.runs, mail.runs, await chat.history()], [1, 1, ['q', 'paid sent done']])
  })

  test("a page's call outlasts a failure, has one claimant, and keeps its output at the next question", async () => {
    const [chat, body, model] = [site(), question(), modelOf([call('place'), BREAK])]
    await chat.post(body, agent(model, { place: PAGE_TOOL }))
    const { end, message: answer } = await chat.record()
    assert.deepEqual([end, shown(answer), model.doStreamCalls.length], ['complete', 'input-available', 1])
    for (const page of ['one', 'two']) await chat.post({ ...body, turn: { ...body.turn, claim: { toolCallId: 'c', page } } }, assert.fail)
    assert.deepEqual((await chat.read('turns')).flatMap(({ page }) => page ?? []), ['one'])
    await chat.enqueue(message('next'), { answered: [withCalls(answer, () => ({ state: 'output-available', output: 'Oslo' }))] })
    assert.deepEqual(await chat.history(), ['q', 'Oslo', 'next'])
  })

  test("a tool's error stays hidden if the app hides it", async () => {
    const [chat, body, pay] = [site(), question(), counted(() => Promise.reject(new Error('a secret')))]
    await chat.post(body, asChunks(agent(modelOf([call('pay')], BROKEN, say('done')), { pay }), { onError: () => 'Sorry' }))
    assert.deepEqual(await chat.history(), ['q', 'Sorry done'])
    assert.doesNotMatch(JSON.stringify(await chat.read(`journals/${body.turn.id}`)), /secret/)
  })

  test("a tool's error is recorded as the answer shows it", async () => {
    const [chat, body, pay] = [site(), question(), counted(() => Promise.reject(new Error('declined')))]
    await chat.post(body, agent(modelOf([call('pay')], []), { pay }))
    const { errorText } = (await chat.read(`journals/${body.turn.id}`)).find(({ type }) => type === 'result')
    assert.deepEqual(await chat.history(), ['q', errorText])
  })

  test('with a second copy of the module, a call is recorded once, and before it runs', async () => {
    const chat = site()
    const body = await chat.enqueue()
    const pay = counted(async () => (await chat.read(`journals/${body.turn.id}`)).map(({ type }) => type).join())
    await new SecondCopy(chat.name, { streams, secret }).answer(body, agent(modelOf([call('pay')], []), { pay }))
    assert.deepEqual(await chat.history(), ['q', 'chunks,start'])
    assert.ok((await chat.read(`answers/${body.turn.id}`)).some(({ runsAt }) => runsAt === 'backend'))
  })
})

describe('errors', { concurrency: true }, () => {
  const wordings = {
    "the route's onError": (generate) => [generate, { onError: ({ cause }) => cause && 'Sorry' }],
    "the SDK's onError": (generate) => [asChunks(generate, { onError: () => 'Sorry' })],
  }
  const cases = [['400', [refusal(400)], 1], ['429', [refusal(429)], 3], ['400 behind a tool', [[call('pay')], refusal(400)], 2]]
  for (const [name, worded] of Object.entries(wordings)) {
    for (const [what, replies, requests] of cases) {
      test(`a ${what} is not retried, and ${name} words it`, async () => {
        const [chat, model] = [site(), modelOf(...replies)]
        await chat.post(question(), ...worded(agent(model, { pay: counted() })))
        const { end, error } = await chat.record()
        assert.deepEqual([end, error, model.doStreamCalls.length], ['failed', 'Sorry', requests])
      })
    }
  }

  test("a job's final failure ends the answer at once, hides the provider's text, and is not repeated", async () => {
    const chat = site()
    const body = await chat.enqueue()
    await assert.rejects(chat.backend().answer(body, agent(modelOf(refusal(401)))), /secret reason/)
    assert.equal((await chat.record()).end, 'failed')
    assert.equal((await chat.backend().answer(body, assert.fail)).end, 'failed')
    assert.doesNotMatch(JSON.stringify([await chat.read('turns'), await chat.read(`answers/${body.turn.id}`)]), /secret/)
  })
})

test('finished answers are freed', async () => {
  const signals = []
  for (let count = 0; count < 20; count++) {
    await site().post(question(), (job) => {
      signals.push(new WeakRef(job.abortSignal))
      return agent(modelOf([call('pay')], say('done')), { pay: counted() })(job)
    })
  }
  await until(() => {
    globalThis.gc()
    return signals.filter((signal) => signal.deref()).length < 5 // an open connection holds the context that has made it
  })
})
