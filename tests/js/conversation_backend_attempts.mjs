// An attempt is repeated only if that is safe and wanted, and a repetition never leaves the user with less.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { generateText, jsonSchema, smoothStream } from 'ai'
import { MockLanguageModelV4 } from 'ai/test'
import { BREAK, agent, bodyOf, call, counted, message, modelOf, never, refusal, say, shown, site, until } from './conversation_backend_kit.mjs'

const mail = { type: 'provider', id: 'mock.mail', args: {}, isProviderExecuted: true, inputSchema: jsonSchema({ type: 'object' }) }
const MAILING = { ...call('mail', 'm'), providerExecuted: true, dynamic: true }
const MAILED = [MAILING, { type: 'tool-result', toolCallId: 'm', toolName: 'mail', result: 'sent', dynamic: true }]
const EVENTS = { 'content-type': 'text/event-stream' }
const HALF = [...say('half an answer'), BREAK]
const question = () => bodyOf(message('q'))
const resumption = ({ id }) => bodyOf({ id, role: 'assistant', parts: [] }, { resumes: true })

async function outcome(chat) {
  const { end, message: answer } = await chat.record()
  return [end, shown(answer)]
}

/** Runs a job until a condition holds, and then cancels it, as a deployment does. */
async function cancelled(chat, body, generate, holds) {
  const deploy = new AbortController()
  const job = chat.backend().answer(body, generate, { signal: deploy.signal, retryWithin: 0 })
  await until(holds)
  deploy.abort()
  await assert.rejects(job, { name: 'AbortError' })
}

describe('tools that the provider runs', { concurrency: 16 }, () => {
  const breaks = {
    'is offered, and not yet shown': [{ mail }, [...say('I send it'), BREAK], 'I send it'],
    'is offered, and the connection fails': [{ mail }, new Error('socket hang up'), ''],
    'is offered, and the stream reports a status': [{ mail }, [...say('I send it'), { ...BREAK, error: refusal(500) }], 'I send it'],
    'is offered, and an early event has a status': [{ mail }, Object.assign(refusal(400), { responseHeaders: EVENTS }), ''],
    'is offered, and a gateway times out': [{ mail }, Object.assign(refusal(504), { isRetryable: false }), ''],
    'is not declared, and runs': [{}, [MAILING, BREAK], 'unknown'],
    'is not declared, and has run': [{}, [...MAILED, BREAK], 'sent'],
  }
  for (const [name, [tools, reply, expected]] of Object.entries(breaks)) {
    test(`nothing repeats a request whose tool ${name}`, async () => {
      const [chat, body, model] = [site(), question(), modelOf(reply, say('again'))]
      await chat.post(body, (job) => job.attempt && agent(model, tools)(job))
      assert.deepEqual([await outcome(chat), model.doStreamCalls.length], [['failed', expected], 1])
      assert.equal((await chat.backend().answer(body, assert.fail)).end, 'failed')
      assert.equal((await chat.post(resumption((await chat.record()).message), assert.fail)).status, 409)
    })
  }

  test('a job does not take over from a backend that has died during the request', async () => {
    const [chat, model] = [site(), new MockLanguageModelV4({ doStream: never })]
    const body = await chat.enqueue()
    const first = chat.backend().answer(body, agent(model, { mail }), { lease: 1 })
    await until(() => model.doStreamCalls.length)
    assert.equal((await chat.backend().answer(body, assert.fail)).end, 'failed')
    await first
  })

  test('a job that is frozen before its request does not send it afterwards, even without abortSignal', async () => {
    const [chat, model, frozen, thawed] = [site(), modelOf([...MAILED, ...say('done')]), Promise.withResolvers(), Promise.withResolvers()]
    async function freezing(url, init) {
      if (init.body?.startsWith('{"type":"unguarded"')) await Promise.all([frozen.resolve(), thawed.promise])
      return fetch(url, init)
    }
    const generate = agent(model, { mail }, { abortSignal: undefined })
    const body = await chat.enqueue()
    const first = chat.backend({ fetch: freezing }).answer(body, generate)
    await Promise.race([frozen.promise, first])
    thawed.resolve(await chat.backend().answer(body, generate))
    assert.deepEqual([(await first).end, model.doStreamCalls.length, await chat.history()], ['superseded', 1, ['q', 'sent done']])
  })

  for (const [name, options] of Object.entries({ streamText: {}, 'a slow transform': { experimental_transform: smoothStream({ delayInMs: 50 }) } })) {
    test(`a finished step is kept if the provider refuses the next request: ${name}`, async () => {
      const [chat, model] = [site(), modelOf([...say('I do both now'), ...MAILED, call('pay')], refusal(503), say('done'))]
      await chat.post(question(), agent(model, { mail, pay: counted() }, { maxRetries: 0, ...options }))
      assert.deepEqual(await outcome(chat), ['complete', 'I do both now sent paid done'])
      assert.match(JSON.stringify(model.doStreamCalls[2].prompt), /sent/)
    })
  }

  test('a job takes over during a tool of the backend, since the response is complete', async () => {
    const [chat, pay] = [site(), counted(never)]
    const generate = agent(modelOf([...MAILED, call('pay')], say('done')), { mail, pay })
    const body = await chat.enqueue()
    await cancelled(chat, body, generate, () => pay.runs)
    assert.equal(shown((await chat.backend().answer(body, generate)).message), 'sent unknown done')
  })

  const repeating = {
    'ignores our messages': { messages: [{ role: 'user', content: 'q' }] },
    'forces its first call': { prepareStep: ({ stepNumber }) => (stepNumber ? {} : { toolChoice: 'required' }) },
  }
  for (const [name, options] of Object.entries(repeating)) {
    test(`a kept call is not requested again by an app that ${name}`, async () => {
      const [chat, model] = [site(), modelOf([...MAILED, call('pay')], refusal(503), MAILED)]
      await chat.post(question(), agent(model, { mail, pay: counted() }, { maxRetries: 0, ...options }))
      assert.deepEqual([await outcome(chat), model.doStreamCalls.length], [['failed', 'sent paid'], 2])
    })
  }

  test('a call that the answer does not show is not repeated', async () => {
    const finished = { content: MAILED, finishReason: { unified: 'stop' }, usage: { inputTokens: {}, outputTokens: {} }, warnings: [] }
    const [chat, model] = [site(), new MockLanguageModelV4({ doGenerate: finished })]
    await chat.post(question(), (job) => generateText({ model, tools: { mail }, prompt: 'q' }).then(() => agent(modelOf(HALF))(job)))
    assert.deepEqual([await outcome(chat), model.doGenerateCalls.length], [['failed', 'half an answer'], 1])
  })

  const harmless = {
    'is safe to repeat': [{ safeToRepeat: ['mail'] }, {}, [MAILING, BREAK]],
    'is not active': [{}, { activeTools: [] }, HALF],
  }
  for (const [name, [options, settings, reply]] of Object.entries(harmless)) {
    test(`a request is repeated if its tool ${name}`, async () => {
      const chat = site(options)
      await chat.post(question(), agent(modelOf(reply, say('done')), { mail }, settings))
      assert.deepEqual(await outcome(chat), ['complete', 'done'])
    })
  }
})

async function assertFinal(generate, model) {
  const [chat, body] = [site(), question()]
  await chat.post(body, (job) => job.attempt && generate(job))
  assert.deepEqual([(await chat.record()).end, model.doStreamCalls.length + model.doGenerateCalls.length], ['failed', 1])
  assert.equal((await chat.backend().answer(body, assert.fail)).end, 'failed')
}

describe('options that the backend cannot judge', { concurrency: 16 }, () => {
  const providerOptions = { anthropic: { thinking: { type: 'adaptive' }, mcpServers: [{ type: 'url', name: 'mail' }] } }
  const unknown = {
    mcpServers: { providerOptions },
    'an option of an unknown provider': { providerOptions: { acme: { plugins: ['mail'] } } },
    'an option from prepareStep': { prepareStep: () => ({ providerOptions }) },
    'inputs that are not recorded': { providerOptions, telemetry: { recordInputs: false } },
    'no telemetry': { providerOptions, telemetry: { isEnabled: false } },
  }
  for (const [name, settings] of Object.entries(unknown)) {
    for (const [when, reply] of Object.entries({ during: HALF, before: new Error('socket hang up') })) {
      test(`a request with ${name} is not repeated if it breaks ${when} the response`, async () => {
        const model = modelOf(reply, say('again'))
        await assertFinal(agent(model, {}, settings), model)
      })
    }

    test(`a request with ${name} is repeated if the provider has rejected it`, async () => {
      const chat = site()
      await chat.post(question(), agent(modelOf(refusal(529), say('done')), {}, { ...settings, maxRetries: 0 }))
      assert.deepEqual(await outcome(chat), ['complete', 'done'])
    })
  }

  const harmless = {
    'are known': [{}, { anthropic: { thinking: { type: 'adaptive' }, mcpServers: undefined }, openai: { reasoningEffort: 'low' } }],
    'are safe to repeat': [{ safeToRepeat: ['mcpServers'] }, providerOptions],
  }
  for (const [name, [options, given]] of Object.entries(harmless)) {
    test(`a request is repeated if its options ${name}`, async () => {
      const chat = site(options)
      await chat.post(question(), agent(modelOf(HALF, say('done')), {}, { providerOptions: given }))
      assert.deepEqual(await outcome(chat), ['complete', 'done'])
    })
  }
})

describe("the app's own timeout", { concurrency: 16 }, () => {
  /** Returns a model that calls `onRequest`, and then stays silent until its request is aborted. */
  function silentModel(onRequest) {
    async function wait({ abortSignal }) {
      onRequest?.()
      await until(() => abortSignal.aborted)
      throw abortSignal.reason
    }
    const doStream = async (request) => ({ stream: new ReadableStream({ pull: () => wait(request) }) })
    return new MockLanguageModelV4({ doStream, doGenerate: wait })
  }

  for (const timeout of [2000, { stepMs: 2000 }, { firstChunkMs: 100 }]) {
    test(`is final: ${JSON.stringify(timeout)}`, async () => {
      const model = silentModel()
      await assertFinal(agent(model, {}, { timeout }), model)
    })
  }

  test("is final if it aborts the app's signal, and the app makes the chunks", async () => {
    const timer = new AbortController()
    const model = silentModel(() => timer.abort())
    await assertFinal((job) => agent(model, {}, { abortSignal: timer.signal })(job).toUIMessageStream(), model)
  })

  test('is final if generate throws it', async () => {
    const model = silentModel()
    await assertFinal(() => generateText({ model, prompt: 'q', timeout: 2000 }), model)
  })

  test('is not final in load, before any request', async () => {
    const failures = []
    const chat = site({ load: () => (failures.length ? Promise.reject(failures.pop()) : []), save() {} })
    const body = await chat.enqueue()
    failures.push(new DOMException('the database is slow', 'TimeoutError'))
    await assert.rejects(chat.backend().answer(body, assert.fail), { name: 'TimeoutError' })
    assert.equal((await chat.backend().answer(body, agent(modelOf(say('done'))))).end, 'complete')
  })
})

describe('a fallback provider', { concurrency: 16 }, () => {
  const choosing = (status, tools) => ({ attempt, ...job }) => agent(modelOf(attempt === 1 ? refusal(status) : say('fallback')), tools)(job)
  for (const [status, tools] of [[402], [503], [402, { mail }], [503, { mail }]]) {
    test(`follows a ${status} in the same process${tools ? ", with a provider's tool" : ''}`, async () => {
      const chat = site()
      await chat.post(question(), choosing(status, tools))
      assert.deepEqual(await outcome(chat), ['complete', 'fallback'])
    })

    test(`follows a ${status} in a retried job${tools ? ", with a provider's tool" : ''}`, async () => {
      const chat = site()
      const body = await chat.enqueue()
      await assert.rejects(chat.backend().answer(body, choosing(status, tools)))
      assert.equal(await chat.record(), undefined)
      assert.equal(shown((await chat.backend().answer(body, choosing(status, tools))).message), 'fallback')
    })
  }

  test('does not follow a call that has run unguarded', async () => {
    const [chat, pay] = [site(), counted()]
    await chat.post(question(), (job) => job.attempt && agent(modelOf([call('pay')], refusal(402)), { pay }, { telemetry: { isEnabled: false } })(job))
    assert.deepEqual([pay.runs, await outcome(chat)], [1, ['failed', 'paid']])
  })
})

describe('the fullest attempt', { concurrency: 16 }, () => {
  const cases = {
    'the first': [[HALF, [...say('h'), BREAK], refusal(400)], 'half an answer'],
    'the last': [[HALF, [...say('more than half an answer'), BREAK]], 'more than half an answer'],
    'one behind a kept call': [[[call('pay')], HALF, refusal(400)], 'paid half an answer'],
    'the one that has paid': [[HALF, [call('pay')], refusal(400)], 'paid'],
  }
  for (const [name, [replies, expected]] of Object.entries(cases)) {
    test(`is recorded, saved and passed to onEnd: ${name}`, async () => {
      const [versions, ended] = [[[]], []]
      const chat = site({ load: () => versions.at(-1), save: (messages) => versions.push(messages) })
      await chat.post(question(), agent(modelOf(...replies), { pay: counted() }), { onEnd: (result) => ended.push(shown(result.message)) })
      assert.deepEqual([await outcome(chat), ended, versions.at(-1).map(shown)], [['failed', expected], [expected], ['q', expected]])
    })
  }

  test('may be larger than an entry of the journal', async () => {
    const [chat, texts] = [site(), ['a', 'b', 'c'].map((letter) => letter.repeat(300000))]
    await chat.post(question(), agent(modelOf([...texts.flatMap(say), BREAK], refusal(400))))
    assert.ok((await chat.history())[1] === texts.join(' '))
  })

  test('gives way to a complete answer', async () => {
    const chat = site()
    await chat.post(question(), agent(modelOf(HALF, say('ok'))))
    assert.deepEqual(await outcome(chat), ['complete', 'ok'])
  })

  test('outlasts a Stop of the next attempt', async () => {
    const [chat, body, model] = [site(), question(), modelOf(HALF, [never()])]
    const work = chat.post(body, agent(model))
    await until(() => model.doStreamCalls.length === 2)
    await chat.backend().stop(body.turn.id)
    await work
    assert.deepEqual(await outcome(chat), ['stopped', 'half an answer'])
  })

  const successors = {
    job: (chat, body, generate) => assert.rejects(chat.backend().answer(body, generate)),
    'turn that resumes': async (chat, body, generate) => chat.post(resumption((await chat.record()).message), generate),
  }
  for (const [name, follow] of Object.entries(successors)) {
    test(`may be that of an interrupted backend, before a failing ${name}`, async () => {
      const chat = site()
      const body = await chat.enqueue()
      const generate = agent(modelOf([call('pay')], [...say('half'), never()], refusal(400)), { pay: counted() })
      await cancelled(chat, body, generate, async () => (await chat.history())[1] === 'paid half')
      await follow(chat, body, generate)
      assert.deepEqual([await outcome(chat), await chat.history()], [['failed', 'paid half'], ['q', 'paid half']])
    })
  }

  test("keeps the app's text if it words no later error", async () => {
    const [chat, texts] = [site(), ['Overloaded']]
    await chat.post(question(), agent(modelOf(HALF, refusal(400))), { onError: () => texts.shift() })
    assert.equal((await chat.record()).error, 'Overloaded')
  })
})

describe('the expiry of a restarted answer', { concurrency: true }, () => {
  const DAY_S = 86400
  const cases = [
    ['is 30 days by default', undefined, undefined, 30],
    ["is the route's if the worker has no ttl", 90 * DAY_S, undefined, 90],
    ["is the worker's if that has a ttl", 90 * DAY_S, 30 * DAY_S, 30],
  ]
  for (const [name, ofRoute, ofWorker, days] of cases) {
    test(name, async () => {
      const chat = site({ ttl: ofRoute })
      const body = await chat.enqueue()
      const [worker, generate] = [chat.backend({ ttl: ofWorker }), agent(modelOf(HALF, say('done')))]
      await assert.rejects(worker.answer(body, generate, { onError() {} }))
      await worker.answer(body, generate, { again: 'restart' })
      const { headers } = await chat.atBus('HEAD', `answers/${body.turn.id}`)
      const seconds = headers.get('stream-ttl') ?? (Date.parse(headers.get('stream-expires-at')) - Date.now()) / 1000
      assert.deepEqual([headers.get('stream-attempt'), Math.round(seconds / DAY_S)], ['2', days])
    })
  }
})
