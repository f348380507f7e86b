// A backend's route changes the posted messages, or its model fails.

import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { APICallError } from 'ai'
import { FAILURE, JSON_TYPE, messageOf, recite, say, shows, site, until } from './site.mjs'

const CARD = '4242 4242'
const asJson = (value) => JSON.parse(JSON.stringify(value))
const CHANGES = {
  masks: [(messages) => JSON.parse(JSON.stringify(messages).replaceAll(CARD, '****')), '****', '****/****/b'],
  trims: [(messages) => messages.slice(-1), CARD, 'b'],
  replaces: [(messages) => [messageOf('own'), messages.at(-1)], `own/${CARD}`, 'own/b'],
}

/** Routes, by the place at which they change the messages. */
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

describe('routes', { concurrency: 8 }, () => {
  for (const [name, fields] of Object.entries({ 'a page without digests': { digest: undefined }, 'a page with digests': undefined })) {
    for (const [place, route] of Object.entries(ROUTES)) {
      for (const [verb, [change, first, second]] of Object.entries(CHANGES)) {
        const looksLikeShortPage = fields && verb === 'trims' && place !== 'in the job'
        test(`a route ${verb} the messages ${place}, with ${name}`, async (t) => {
          const { conversation, open } = site(t, recite)
          async function intercept(url, init, send) {
            if (url !== '/api/chat/1' || init.method !== 'POST') return send()
            const body = JSON.parse(init.body)
            return (await route(conversation, { ...body, turn: { ...body.turn, ...fields } }, change)) ?? new Response(null, { status: 202 })
          }
          const page = open({ intercept })
          await page.chat.sendMessage({ text: CARD })
          await shows([page], CARD, first)
          await page.chat.sendMessage({ text: 'b' })
          await shows([page], CARD, first, 'b', looksLikeShortPage ? `${CARD}/${CARD}/b` : second)
        })
      }
    }
  }
})

test('a fallback provider answers after a 402', async (t) => {
  function generate({ attempt }) {
    if (attempt === 1) throw new APICallError({ message: 'no credit', url: '', requestBodyValues: {}, statusCode: 402 })
    return ReadableStream.from(say('fallback'))
  }
  const page = site(t, generate).open()
  await page.chat.sendMessage({ text: 'q' })
  await shows([page], 'q', 'fallback')
})

test('a page reports a GET route whose response has no version', async (t) => {
  async function intercept(url, init, send) {
    const response = await send()
    return url === '/api/chat/1' ? Response.json({ ...(await response.json()), version: undefined }) : response
  }
  const { transport } = site(t).open({ intercept })
  await until(() => transport.state.error)
  assert.match(transport.state.error.message, /url, token and version/)
})

test('pages show half an answer with the error, though the later attempts have said nothing', async (t) => {
  const { open, agree } = site(t, ({ attempt }) => ReadableStream.from(attempt === 1 ? [...say('half'), FAILURE] : [FAILURE]))
  const pages = [open(), open()]
  await pages[0].chat.sendMessage({ text: 'q' })
  await until(() => pages.every(({ transport }) => transport.state.error?.code === 'failed'))
  await shows([...pages, open()], 'q', 'half')
  await agree(...pages)
})
