// riverbus/ai with the SDK's own Chat, at a real node. The backend's route is called without a web server.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { Chat } from '@ai-sdk/react'
import { lastAssistantMessageIsCompleteWithToolCalls } from 'ai'
import { ConversationTransport } from 'riverbus/ai'
import { Conversation } from 'riverbus/ai/server'

export const [streams, secret] = process.argv.slice(2)
export const JSON_TYPE = { 'Content-Type': 'application/json' }
export const FAILURE = { type: 'error', errorText: 'overloaded' }
export const NEVER = new Promise(() => {})
export const say = (delta) => [{ type: 'start-step' }, { type: 'text-start', id: 't' }, { type: 'text-delta', id: 't', delta }]
export const call = (toolCallId) => ({ type: 'tool-input-available', toolCallId, toolName: 'place', input: { of: toolCallId } })
export const textOf = ({ parts }) => parts.map((part) => part.text ?? part.output ?? '').join('')
export const messageOf = (id, role = 'user') => ({ id, role, parts: [{ type: 'text', text: id }] })
export const turnOf = (id) => ({ id, question: { ...messageOf(id), id: `q${id}` } })
export const bodyOf = (id) => ({ turn: { ...turnOf(id), after: null }, messages: [turnOf(id).question] })
export const echo = ({ body }) => ReadableStream.from(say(`re ${textOf(body.turn.question)}`))
export const recite = ({ body }) => ReadableStream.from(say(body.messages.map(textOf).join('/')))
const asJson = (value) => JSON.parse(JSON.stringify(value))

export async function until(holds) {
  for (let tries = 0; tries < 1500; tries++) {
    if (await holds()) return
    await sleep(20)
  }
  assert.fail(String(holds))
}

export async function shows(pages, ...texts) {
  for (const page of pages) await until(() => String(page.texts()) === String(texts)).catch(() => assert.deepEqual(page.texts(), texts))
}

/** Returns a model that calls so many tools of the page, one in each turn, and then ends with a full stop. */
export function calling(count) {
  return ({ body }) => {
    const done = body.turn.question.parts.filter(({ output }) => output).length
    return ReadableStream.from(done < count ? [{ type: 'start-step' }, call(`c${done}`)] : say('.'))
  }
}

/** Returns `load` and `save`, and the `rows` on which they work. */
export function database(rows = []) {
  return { rows, load: () => asJson(rows), save: (messages) => void rows.splice(0, Infinity, ...messages) }
}

/** Returns a conversation with its backend. */
export function site(t, generate = echo, { name = `chat/${randomUUID()}`, onError = () => {}, ...more } = {}) {
  const conversation = new Conversation(name, { streams, secret, ...more })
  const ended = []
  const options = { onEnd: ({ end, message }) => ended.push([end, textOf(message)]), onError }
  const route = (init) => conversation.respond(new Request('http://127.0.0.1/', init), generate, options)
  const post = (body) => route({ method: 'POST', headers: JSON_TYPE, body: JSON.stringify(body) })
  const headers = { ...JSON_TYPE, Authorization: `Bearer ${secret}` }
  const atBus = (method, path, body) => fetch(`${streams}${name}/${path}`, { method, headers, body: JSON.stringify(body) })

  /** Waits until the pages are at rest, and have exactly the backend's history. */
  async function agree(...pages) {
    const history = async () => asJson(await conversation.messages({ last: 1000 }))
    for (const { chat, transport } of pages) {
      const isAtRest = () => !transport.state.isLoading && ['ready', 'error'].includes(transport.state.status)
      await until(isAtRest)
      const areEqual = async () => isDeepStrictEqual(await history(), asJson(chat.messages))
      await until(areEqual).catch(async () => assert.deepEqual(asJson(chat.messages), await history()))
    }
  }
  return { name, conversation, ended, post, atBus, agree, open: (pageOptions) => openPage(t, route, pageOptions) }
}

/** `intercept` gets each URL, request, and a function that sends it. `tool` gives a call's output. */
function openPage(t, route, given = {}) {
  const { intercept = (url, init, send) => send(), last, options, tool, ...chatOptions } = given
  const send = (url, init) => intercept(url, init, () => (url === '/api/chat/1' ? route(init) : fetch(url, init)))
  const transport = new ConversationTransport({ id: '1', last, fetch: send, ...options })
  const calls = []
  const states = []
  const withTool = tool && {
    sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithToolCalls,
    async onToolCall({ toolCall: { toolCallId } }) {
      calls.push(toolCallId)
      chat.addToolOutput({ tool: 'place', toolCallId, output: await tool(toolCallId) })
    },
  }
  const chat = new Chat({ id: '1', transport, ...withTool, ...chatOptions })
  const leave = transport.follow(chat, (state) => states.push(state))
  t.after(leave)
  return { chat, transport, leave, calls, states, texts: () => chat.messages.map(textOf) }
}
