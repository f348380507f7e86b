// A backend with a scripted model, and the requests that a page would send it.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { APICallError, jsonSchema, stepCountIs, streamText } from 'ai'
import { MockLanguageModelV4 } from 'ai/test'
import { UNKNOWN_OUTCOME, Conversation } from 'riverbus/ai/server'

export const [streams, secret] = process.argv.slice(2)
const JSON_TYPE = { 'Content-Type': 'application/json' }
export const BREAK = { type: 'error', error: new Error('the provider has a secret problem') }

export const say = (delta) => [{ type: 'text-start', id: 't' }, { type: 'text-delta', id: 't', delta }, { type: 'text-end', id: 't' }]
export const call = (toolName, toolCallId = 'c', input = {}) => ({ type: 'tool-call', toolName, toolCallId, input: JSON.stringify(input) })
export const message = (id, text = id, role = 'user') => ({ id, role, parts: [{ type: 'text', text }] })
export const bodyOf = (question, fields) => ({ turn: { id: randomUUID(), question, after: null, ...fields }, messages: [] })
export const never = () => new Promise(() => {})

export function refusal(statusCode) {
  return new APICallError({ message: 'a secret reason', url: '', statusCode, responseHeaders: { 'retry-after-ms': '1' } })
}

export async function until(holds) {
  for (let tries = 0; tries < 1500; tries++) {
    if (await holds()) return
    await sleep(20)
  }
  assert.fail(String(holds))
}

/** Returns a message's texts, and the result or else the state of each call. */
export function shown({ parts }) {
  const each = parts.map((part) => part.text ?? part.output ?? part.errorText ?? part.state)
  return each.filter(Boolean).join(' ').replaceAll(UNKNOWN_OUTCOME, 'unknown')
}

/** Returns a tool that counts its `runs`. */
export function counted(execute = () => 'paid', fields = {}) {
  const tool = { inputSchema: jsonSchema({ type: 'object' }), runs: 0, ...fields }
  tool.execute = (...given) => {
    tool.runs += 1
    return execute(...given)
  }
  return tool
}

/** Returns a model that gives one reply to each request, and repeats the last. A reply is a list of parts, or an error. */
export function modelOf(...replies) {
  return new MockLanguageModelV4({
    async doStream() {
      const reply = replies.length > 1 ? replies.shift() : replies[0]
      if (reply instanceof Error) throw reply
      const unified = reply.some(({ type }) => type === 'tool-call') ? 'tool-calls' : 'stop'
      const finish = { type: 'finish', finishReason: { unified }, usage: { inputTokens: {}, outputTokens: {} } }
      return { stream: ReadableStream.from(reply.some(({ type }) => type === 'error') ? reply : [...reply, finish]) }
    },
  })
}

export function agent(model, tools, options) {
  return ({ messages, abortSignal }) => streamText({ model, tools, messages, abortSignal, stopWhen: stepCountIs(9), onError() {}, ...options })
}

export function site(options, name = `chat/${randomUUID()}`) {
  const backend = (more) => new Conversation(name, { streams, secret, ...options, ...more })
  const headers = { ...JSON_TYPE, Authorization: `Bearer ${secret}` }
  const atBus = (method, path, body) => fetch(`${streams}${name}/${path}`, { method, headers, body: JSON.stringify(body) })
  const read = async (path) => (await atBus('GET', path)).json()

  /** Posts a body, and returns the response once all work is done. */
  async function post(body, generate, more) {
    const work = []
    const request = new Request('http://127.0.0.1/', { method: 'POST', headers: JSON_TYPE, body: JSON.stringify(body) })
    const response = await backend().respond(request, generate, { onError() {}, waitUntil: (each) => work.push(each), ...more })
    await Promise.all(work)
    return response
  }

  /** Records a question, and returns the body for its job. */
  async function enqueue(question = message('q'), fields = {}) {
    const body = bodyOf(question, fields)
    await backend().ask(body)
    return body
  }

  const history = async () => (await backend().messages()).map(shown)
  const record = async () => (await read('turns')).findLast(({ type }) => type === 'answer')
  return { name, backend, atBus, read, post, enqueue, history, record }
}
