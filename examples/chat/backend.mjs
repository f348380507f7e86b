// The chat's backend with Vercel's AI SDK. It has no logins: whoever knows a chat's id takes part in it.

import { createOpenAICompatible } from '@ai-sdk/openai-compatible'
import { serve } from '@hono/node-server'
import { serveStatic } from '@hono/node-server/serve-static'
import { isStepCount, streamText, tool } from 'ai'
import { Hono } from 'hono'
import { Conversation } from 'riverbus/ai/server'
import { z } from 'zod'

const { env } = process
const baseURL = env.OPENAI_BASE_URL ?? 'https://api.openai.com/v1'
const provider = createOpenAICompatible({ name: 'model', baseURL, apiKey: env.OPENAI_API_KEY })
const weather = tool({
  description: 'Tells the weather in a city.',
  inputSchema: z.object({ city: z.string() }),
  execute: ({ city }) => ({ city, celsius: 21, sky: 'sunny' }),
})
const generate = ({ messages, abortSignal }) =>
  streamText({ model: provider(env.MODEL ?? 'gpt-4o-mini'), tools: { weather }, stopWhen: isStepCount(5), messages, abortSignal })
const app = new Hono()

const bus = {
  streams: env.RIVERBUS_STREAMS ?? 'http://127.0.0.1:6001/streams/app-key',
  publicStreams: env.RIVERBUS_PUBLIC_STREAMS,
  secret: env.RIVERBUS_APP_SECRET ?? 'app-secret',
}
app.all('/api/chat/:id{[\\w-]+}', ({ req }) => {
  const conversation = new Conversation(`chat/${req.param('id')}`, bus)
  const user = '7' // take it from your session: a ban finds the reader by it
  return conversation.respond(req.raw, generate, { user, lease: Number(env.LEASE ?? 20) })
})

app.use(serveStatic({ root: `${import.meta.dirname}/dist` }))
serve({ fetch: app.fetch, hostname: '127.0.0.1', port: Number(env.PORT ?? 8000) })
