/** Makes the AI SDK's messages from turns and chunks. */

import { readUIMessageStream } from 'ai'

export const UNKNOWN_OUTCOME = 'The outcome of this call is unknown: it was interrupted, and may have taken effect. Do not repeat it.'

const DELTA_FIELDS = new Map([
  ['text-delta', 'delta'],
  ['reasoning-delta', 'delta'],
  ['tool-input-delta', 'inputTextDelta'],
])

/** Returns the message to which a turn's chunks add. After a client's tool or an approval, that is its question. */
export function baseOf({ id, question, messageId }) {
  return question.role === 'assistant' ? question : { id: messageId ?? `${id}-answer`, role: 'assistant', parts: [] }
}

/** Yields each state of a message to which a stream's chunks add. */
export async function* statesOf(base, stream) {
  const states = readUIMessageStream({ message: structuredClone(base), stream, terminateOnError: true }).getReader()
  for (let next = await states.read(); !next.done; next = await states.read()) yield next.value
}

/** Joins the pieces of each text and tool input in a run of deltas. For each chunk, the SDK copies the message and parses the input. */
export function joinDeltas(chunks) {
  const joined = []
  const run = new Map() // by the part that it adds to, each joined delta since the last chunk of another kind
  for (const chunk of chunks) {
    const field = DELTA_FIELDS.get(chunk.type)
    if (!field) {
      run.clear()
      joined.push(chunk)
      continue
    }
    const part = `${chunk.type} ${chunk.toolCallId ?? chunk.id}`
    const delta = run.get(part)
    if (delta) {
      Object.assign(delta, chunk, { [field]: delta[field] + chunk[field] })
    } else {
      run.set(part, { ...chunk })
      joined.push(run.get(part))
    }
  }
  return joined
}

/** Returns a value's JSON with sorted keys. A database or a queue may reorder the keys of what it stores, as jsonb does. */
export function canonicalJson(value) {
  const byKey = (a, b) => (a[0] < b[0] ? -1 : 1)
  const isObject = (each) => typeof each === 'object' && each !== null && !Array.isArray(each)
  return JSON.stringify(value, (_, each) => (isObject(each) ? Object.fromEntries(Object.entries(each).sort(byKey)) : each))
}
