// Pages and backends of release 0.6 together with today's.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { APICallError } from 'ai'
import { ConversationTransport as OldTransport } from 'riverbus-0.6/ai'
import { Conversation as OldConversation } from 'riverbus-0.6/ai/server'
import { Conversation } from 'riverbus/ai/server'
import { FAILURE, JSON_TYPE, call, calling, echo, messageOf, recite, say, shows, site, until } from './site.mjs'

const tool = () => 'x'

describe('mixed versions', { concurrency: true }, () => {
  for (const [version, Backend] of Object.entries({ old: OldConversation, new: Conversation })) {
    test(`an old and a new page ask, edit and regenerate at the ${version} backend`, async (t) => {
      const { open, agree } = site(t, recite, { Backend })
      const pages = [open({ Transport: OldTransport }), open()]
      await pages[0].chat.sendMessage({ text: 'a' })
      await shows(pages, 'a', 'a')
      for (const [asker, editor] of [pages, pages.toReversed()]) {
        await asker.chat.sendMessage({ text: 'b' })
        await shows(pages, 'a', 'a', 'b', 'a/a/b')
        await editor.chat.sendMessage({ text: 'c', messageId: editor.chat.messages[2].id })
        await shows(pages, 'a', 'a', 'c', 'a/a/c')
        await asker.chat.regenerate({ messageId: asker.chat.messages[1].id })
        await shows(pages, 'a', 'a')
      }
      await agree(...pages, open())
    })

    test(`a new page leaves an old page's call alone at the ${version} backend`, async (t) => {
      const { open } = site(t, calling(1), { Backend })
      const page = open({ tool })
      const old = open({ Transport: OldTransport, tool: () => until(() => page.transport.state.unfinishedCalls.length).then(tool) })
      await old.chat.sendMessage({ text: 'q' })
      await shows([old, page], 'q', 'x.')
      await page.chat.regenerate()
      await shows([old, page], 'q', 'x.')
      assert.deepEqual([old.calls, page.calls], [['c0'], ['c0']])
    })
  }

  test('a call that the old backend repeats with another id runs once, and keeps its output', async (t) => {
    async function* generate({ attempt, body }) {
      if (body.turn.question.role === 'assistant') return yield* say('.')
      yield { ...call('c'), toolCallId: `c${attempt}` }
      await until(() => page.calls.length)
      if (attempt === 1) yield FAILURE
    }
    const page = site(t, generate, { Backend: OldConversation }).open({ tool })
    page.chat.sendMessage({ text: 'q' })
    await shows([page], 'q', 'x.')
    assert.deepEqual(page.calls, ['c1'])
  })

  test("the old backend gets a page's own messages, and its chat goes on at the new one", async (t) => {
    const messages = [messageOf('hi', 'assistant')]
    const before = site(t, recite, { Backend: OldConversation })
    await before.open({ messages }).chat.sendMessage({ text: 'a' })
    const { open, agree } = site(t, echo, { name: before.name })
    const page = open({ messages })
    await page.chat.sendMessage({ text: 'b' })
    await shows([page, open()], 'hi', 'a', 'hi/a', 'b', 're b')
    await agree(page)
  })
})

const CARD = '4242 4242'
const asJson = (value) => JSON.parse(JSON.stringify(value))
const CHANGES = {
  masks: [(messages) => JSON.parse(JSON.stringify(messages).replaceAll(CARD, '****')), '****', '****/****/b'],
  trims: [(messages) => messages.slice(-1), CARD, 'b'],
  replaces: [(messages) => [messageOf('own'), messages.at(-1)], `own/${CARD}`, 'own/b'],
}

/** The routes of release 0.6's guide, each with a place at which it changes the messages. */
const ROUTES = {
  'before respond': (conversation, body, change) => {
    const init = { method: 'POST', headers: JSON_TYPE, body: JSON.stringify({ ...body, messages: change(body.messages) }) }
    return conversation.respond(new Request('http://127.0.0.1/', init), recite)
  },
  'before ask': async (conversation, body, change) => {
    body.messages = change(body.messages)
    await conversation.ask(body)
    await conversation.answer(asJson(body), recite)
  },
  'in the job': async (conversation, body, change) => {
    await conversation.ask(body)
    await conversation.answer({ ...asJson(body), messages: change(body.messages) }, recite)
  },
}

describe('programs for release 0.6', { concurrency: 8 }, () => {
  const combinations = {
    'the old backend': [OldConversation, OldTransport],
    'an old page': [Conversation, OldTransport],
    'a page without digests': [Conversation, undefined, { digest: undefined }],
    'a new page': [Conversation],
  }
  for (const [name, [Backend, Transport, fields]] of Object.entries(combinations)) {
    for (const [place, route] of Object.entries(ROUTES)) {
      for (const [verb, [change, first, second]] of Object.entries(CHANGES)) {
        const looksLikeShortPage = fields && verb === 'trims' && place !== 'in the job'
        test(`a route ${verb} the messages ${place}, with ${name}`, async (t) => {
          const { conversation, open } = site(t, recite, { Backend })
          async function intercept(url, init, send) {
            if (url !== '/api/chat/1' || init.method !== 'POST') return send()
            const body = JSON.parse(init.body)
            return (await route(conversation, { ...body, turn: { ...body.turn, ...fields } }, change)) ?? new Response(null, { status: 202 })
          }
          const page = open({ Transport, intercept })
          await page.chat.sendMessage({ text: CARD })
          await shows([page], CARD, first)
          await page.chat.sendMessage({ text: 'b' })
          await shows([page], CARD, first, 'b', looksLikeShortPage ? `${CARD}/${CARD}/b` : second)
        })
      }
    }

    test(`a fallback provider answers after a 402, with ${name}`, async (t) => {
      function generate({ attempt }) {
        if (attempt === 1) throw new APICallError({ message: 'no credit', url: '', requestBodyValues: {}, statusCode: 402 })
        return ReadableStream.from(say('fallback'))
      }
      const page = site(t, generate, { Backend }).open({ Transport })
      await page.chat.sendMessage({ text: 'q' })
      await shows([page], 'q', 'fallback')
    })
  }
})

test('pages show half an answer with the error, though the later attempts have said nothing', async (t) => {
  const { open, agree } = site(t, ({ attempt }) => ReadableStream.from(attempt === 1 ? [...say('half'), FAILURE] : [FAILURE]))
  const pages = [open(), open()]
  await pages[0].chat.sendMessage({ text: 'q' })
  await until(() => pages.every(({ transport }) => transport.state.error?.code === 'failed'))
  await shows([...pages, open()], 'q', 'half')
  await agree(...pages)
})
