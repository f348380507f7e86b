/** Makes the AI SDK's messages from turns and chunks. */

import { readUIMessageStream } from 'ai'

const DELTA_TYPES = ['text-delta', 'reasoning-delta']

export function isMessage(message) {
  const hasParts = Array.isArray(message?.parts) && message.parts.every((part) => typeof part?.type === 'string')
  return hasParts && typeof message.id === 'string' && ['user', 'assistant'].includes(message.role)
}

/** Returns the message to which a turn's chunks add. After a client's tool or an approval, that is its question. */
export function baseOf({ id, question }) {
  return question.role === 'assistant' ? question : { id: `${id}-answer`, role: 'assistant', parts: [] }
}

/** Returns the chunk, with the id of the turn's message if it is a start. */
export function withMessageId(chunk, turn) {
  return chunk?.type === 'start' ? { ...chunk, messageId: baseOf(turn).id } : chunk
}

/** Yields each state of a turn's message. */
export async function* statesOf(turn, stream) {
  const states = readUIMessageStream({ message: structuredClone(baseOf(turn)), stream, terminateOnError: true }).getReader()
  for (let next = await states.read(); !next.done; next = await states.read()) yield next.value
}

/** Joins neighbouring pieces of one text, because the SDK copies the message for each chunk. */
export function joinDeltas(chunks) {
  const joined = []
  for (const chunk of chunks) {
    const last = joined.at(-1)
    const continuesLast = DELTA_TYPES.includes(chunk.type) && last?.type === chunk.type && last.id === chunk.id
    if (continuesLast) joined[joined.length - 1] = { ...last, ...chunk, delta: last.delta + chunk.delta }
    else joined.push(chunk)
  }
  return joined
}

/** Returns the messages of turns, each with `question` and `message`. One that is continued keeps its place. */
export function messagesOf(exchanges) {
  const all = exchanges.flatMap(({ question, message }) => (message ? [question, message] : [question]))
  return [...new Map(all.map((message) => [message.id, message])).values()]
}
