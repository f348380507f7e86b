/**
 * Decodes the pages and the server-sent events of a JSON stream (Durable Streams, sections 5.6 to 5.8).
 *
 * Both become batches: `{ messages, offset, cursor, isAtTail, isLast, attempt, end }`.
 */

import { quoted } from './arguments.js'
import { notAStream, parseJson } from './http.js'
import { StreamError } from './retries.js'

const FIELD = /^(event|data): ?/

/** Returns the batch of a plain read or a long poll. */
export function batchOfPage({ status, headers }, text) {
  if (!headers.has('stream-next-offset')) throw notAStream()
  const isEmpty = status === 204
  const type = headers.get('content-type')
  const isJson = /^application\/json\s*(;|$)/i.test(type)
  if (!isEmpty && !isJson) {
    throw new StreamError('unreadable', `a stream for readStream must have the type application/json, got ${quoted(type)}`)
  }
  const isLast = headers.has('stream-closed')
  return {
    messages: isEmpty ? [] : messagesOf(text),
    offset: headers.get('stream-next-offset'),
    cursor: headers.get('stream-cursor'),
    isAtTail: headers.has('stream-up-to-date'),
    isLast,
    attempt: Number(headers.get('stream-attempt') ?? 0),
    end: (isLast && headers.get('stream-end')) || undefined,
  }
}

/** Decodes one event stream. Messages wait for the control event with their offset, so it may end after any byte. */
export class EventDecoder {
  #attempt
  #unfinishedLine = ''
  #fields = { event: [], data: [] }
  #messages = []

  constructor({ headers }) {
    this.#attempt = Number(headers.get('stream-attempt'))
  }

  /** Returns the batches that a piece of text completes. */
  decode(text) {
    const lines = text.split('\n')
    lines[0] = this.#unfinishedLine + lines[0]
    this.#unfinishedLine = lines.pop()
    const batches = []
    for (const line of lines) {
      const [prefix, name] = FIELD.exec(line) ?? []
      if (prefix) this.#fields[name].push(line.slice(prefix.length).trimEnd())
      else if (!line.trim()) this.#endEvent(batches)
    }
    return batches
  }

  #endEvent(batches) {
    const type = this.#fields.event.pop()
    const data = this.#fields.data.join('\n')
    this.#fields = { event: [], data: [] }
    if (type === 'data') this.#messages = this.#messages.concat(messagesOf(data))
    if (type === 'control') batches.push(this.#takeBatch(parseJson(data)))
  }

  #takeBatch(control) {
    if (!control?.streamNextOffset) throw notAStream()
    return {
      messages: this.#messages.splice(0),
      offset: control.streamNextOffset,
      cursor: control.streamCursor,
      isAtTail: Boolean(control.upToDate),
      isLast: Boolean(control.streamClosed),
      attempt: this.#attempt,
      end: control.streamEnd,
    }
  }
}

function messagesOf(text) {
  const messages = parseJson(text)
  if (!Array.isArray(messages)) throw notAStream()
  return messages
}
