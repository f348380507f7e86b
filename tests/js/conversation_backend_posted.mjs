// A route may change `body.messages` for the model, but not the states of tool calls. chat_pages/routes.mjs has real pages.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { jsonSchema } from 'ai'
import { BREAK, agent, bodyOf, call, counted, message, modelOf, say, shown, site } from './conversation_backend_kit.mjs'
import { digestOf } from './second-copy/ai-digest.js'

const CARD = '4242 4242'
const masked = (messages) => JSON.parse(JSON.stringify(messages).replaceAll(CARD, '****'))
const promptsOf = (model) => model.doStreamCalls.map(({ prompt }) => JSON.stringify(prompt))
const withCalls = (answer, change) => ({ ...answer, parts: answer.parts.map((part) => (part.toolCallId ? { ...part, ...change(part) } : part)) })
const approve = ({ approval }) => ({ state: 'approval-responded', approval: { id: 'a', ...approval, approved: true } })

/** Returns the body that a page posts for its messages, after the route's change. */
function posting(messages, change = masked, fields = {}) {
  const body = bodyOf(messages.at(-1), { after: messages.at(-2)?.id ?? null, digest: digestOf(messages), ...fields })
  return { ...body, messages: change(messages) }
}

/** Posts a body, and returns the texts of the messages that `generate` receives. */
async function received(chat, body) {
  let texts
  await chat.post(body, (job) => {
    texts = job.body.messages.map(shown)
    return agent(modelOf(say('a')))(job)
  })
  return texts
}

describe("a route's messages", { concurrency: 16 }, () => {
  const card = message('q', CARD)

  const changes = {
    'masks them': masked,
    'gives them other IDs': (messages) => masked(messages).map((each) => ({ ...each, id: `own-${each.id}` })),
    'drops the answer': (messages) => masked(messages.slice(0, 1)),
    'drops the call': (messages) => masked(messages).map((each) => ({ ...each, parts: each.parts.filter(({ toolCallId }) => !toolCallId) })),
    "changes the call's input": (messages) => masked(messages).map((each) => withCalls(each, () => ({ input: { cents: 9 } }))),
  }
  for (const [name, change] of Object.entries(changes)) {
    test(`count on each attempt after an approval, which pays once, if it ${name}`, async () => {
      const [chat, pay] = [site(), counted((input) => `paid${JSON.stringify(input)}`, { needsApproval: true })]
      const model = modelOf([call('pay')], [BREAK], say('done'))
      await chat.post(posting([card]), agent(model, { pay }))
      await chat.post(posting([card, withCalls((await chat.record()).message, approve)], change), agent(model, { pay }))
      assert.deepEqual([pay.runs, await chat.history()], [1, [CARD, 'paid{} done']])
      assert.deepEqual(promptsOf(model).map((prompt) => [prompt.includes(CARD), prompt.split('paid').length - 1]), [[false, 0], [false, 1], [false, 1]])
    })
  }

  test("mask the output of a page's tool, also in a turn that resumes", async () => {
    const [chat, model] = [site(), modelOf([call('read')], [...say('half'), BREAK], say('done'))]
    const generate = agent(model, { read: { inputSchema: jsonSchema({ type: 'object' }) } })
    await chat.post(posting([message('q')]), generate)
    const answer = withCalls((await chat.record()).message, () => ({ state: 'output-available', output: CARD }))
    await chat.post(posting([message('q'), answer]), generate, { attempts: 1 })
    await chat.post(posting([message('q'), (await chat.record()).message], masked, { resumes: true }), generate)
    assert.deepEqual(promptsOf(model).slice(1).map((prompt) => prompt.match(/4242|\*{4}|half/g)), [['****'], ['****']])
    assert.deepEqual(await chat.history(), ['q', `${CARD} done`])
  })

  test('cannot approve a call, or have one run again', async () => {
    const [chat, pay] = [site(), counted()]
    await chat.post(posting([card]), agent(modelOf([call('pay')], []), { pay }))
    const again = withCalls((await chat.record()).message, approve)
    for (const last of [again, { ...again, id: 'unknown' }]) {
      await chat.post(posting([message(`after-${last.id}`)], (messages) => [...messages, last]), agent(modelOf(say('done')), { pay }))
      assert.deepEqual([pay.runs, (await chat.record()).end], [1, 'complete'])
    }
  })

  for (const [page, fields] of Object.entries({ 'with a digest': {}, 'without a digest': { digest: undefined } })) {
    test(`still count once the masked question of a page ${page} is too old for a page to post it`, async () => {
      const chat = site()
      assert.deepEqual(await received(chat, posting([card], masked, fields)), ['****'])
      assert.deepEqual(await received(chat, posting([message('next')])), ['next'])
    })
  }

  const unchanged = {
    'leaves them alone': (messages) => messages,
    'has their keys reordered': (messages) => messages.map(({ id, role, parts }) => ({ parts, role, id })),
    'leaves them out': () => [],
  }
  for (const [name, change] of Object.entries(unchanged)) {
    for (const [page, fields] of Object.entries({ 'with a digest': {}, 'without a digest': { digest: undefined } })) {
      test(`give way to the whole history if it ${name}, for a page ${page}`, async () => {
        const chat = site()
        await received(chat, posting([message('q')], change, fields))
        const body = posting([(await chat.record()).message, message('next')], change, fields)
        assert.deepEqual(await received(chat, body), ['q', 'a', 'next'])
      })
    }
  }

  test('never count with load', async () => {
    const chat = site({ load: () => [message('stored')], save() {} })
    assert.deepEqual(await received(chat, posting([message('q')], (messages) => [message('forged'), ...messages])), ['stored', 'q'])
  })

  test('must have a string as their digest', async () => {
    await assert.rejects(site().enqueue(card, { digest: 7 }), { status: 400, message: /digest must be of the type string, got 7/ })
  })
})
