/** The tool calls in a page's messages, and the outputs and approvals that the page has given them. */

import { getToolName, isToolUIPart } from 'ai'
import { canonicalJson } from './ai-messages.js'

const WAITING_STATES = ['input-available', 'approval-requested', 'approval-responded']

/** Returns the calls of a message's last step that wait for a page's output. */
export function waitingCalls(message) {
  const parts = message?.parts ?? []
  const lastStep = parts.slice(parts.findLastIndex(({ type }) => type === 'step-start') + 1)
  return lastStep.filter((part) => isToolUIPart(part) && part.state === 'input-available' && !part.providerExecuted)
}

export function hasOutput(part) {
  return ['output-available', 'output-error'].includes(part.state) && !part.preliminary
}

/**
 * Names the calls of one message by their tool, their input, and how many equal calls came before.
 *
 * Their ids would not do: a provider may use one again in a later step, and a new attempt may give the same call another.
 */
export class CallNames {
  byPart = new Map()
  #messageId
  #counts = new Map()

  constructor({ id, parts }) {
    this.#messageId = id
    for (const part of parts.filter(isToolUIPart)) this.byPart.set(part, this.next(getToolName(part), part.input))
  }

  next(toolName, input) {
    const call = canonicalJson([this.#messageId, toolName, input])
    this.#counts.set(call, (this.#counts.get(call) ?? 0) + 1)
    return `${call} ${this.#counts.get(call)}`
  }
}

/** Keeps outputs and responses to approvals while the backend's version of their message changes. */
export class ToolResponses {
  #parts = new Map() // by the name of their call

  /** Notes those in the chat's version of a message. */
  collect(message) {
    const isResponse = (part) => hasOutput(part) || part.state === 'approval-responded'
    if (!message.parts.some(isResponse)) return
    for (const [part, name] of new CallNames(message).byPart) {
      if (isResponse(part)) this.#parts.set(name, part)
    }
  }

  /** Returns a message with the responses that it waits for, or the same object if there are none. */
  addTo(message) {
    if (!this.#parts.size || !message.parts.some(isWaiting)) return message
    const { byPart } = new CallNames(message)
    const parts = message.parts.map((part) => withResponse(part, this.#parts.get(byPart.get(part))))
    return parts.every((part, index) => part === message.parts[index]) ? message : { ...message, parts }
  }

  clear() {
    this.#parts.clear()
  }
}

function isWaiting(part) {
  return WAITING_STATES.includes(part.state)
}

function withResponse(part, response) {
  if (!response || !isWaiting(part)) return part
  if (hasOutput(response)) return { ...response, toolCallId: part.toolCallId }
  const isRequested = part.state === 'approval-requested' && part.approval.id === response.approval.id
  return isRequested ? response : part
}
