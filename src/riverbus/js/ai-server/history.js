/** A conversation's history as its backend sees it: what `load` gives, and the turns that are not saved yet. */

import { convertToModelMessages } from 'ai'
import { baseOf } from '../ai-messages.js'
import { newestSaveIn, unlessDeleted } from './marks.js'
import { BadTurn } from './requests.js'
import { mapBounded } from './store.js'
import { isApproved, lastStepOf } from './transcript.js'
import { readNewest } from './versions.js'
import { typeOf } from '../arguments.js'
import { historyOf } from '../conversation-history.js'
import { isMessage } from '../conversation-log.js'
import { isStub } from '../conversation.js'

export class Snapshot {
  #unrecorded

  /**
   * Calls `load`. The log must be read before that, or it could name a save that the loaded messages lack.
   *
   * If the messages confirm a save, that is added to the log, both on the bus and in the given object.
   */
  static async take(chat, log, unrecorded) {
    const stored = chat.load ? unlessDeleted(log, await loadMessages(chat)) : undefined
    const save = stored && newestSaveIn(log, stored)
    if (save) await confirmSave(chat, log, save)
    return new Snapshot(log, stored, unrecorded)
  }

  constructor(log, stored, unrecorded = new Map()) {
    this.log = log
    this.stored = stored
    this.#unrecorded = unrecorded
    const turns = stored ? log.turnsSince(log.saved) : [...log.turns.values()]
    /** With stubs for large messages, and with answers that have no parts. */
    this.messages = historyOf(stored ?? [], turns, (turn) => this.answerOf(turn)?.message)
  }

  answerOf({ id }) {
    return this.#unrecorded.get(id) ?? this.log.answers.get(id)
  }

  /** Returns the last turn that has written a message, if the log has one. */
  writerOf(messageId) {
    return [...this.log.turns.values()].findLast((turn) => this.#messageIdOf(turn) === messageId)
  }

  /** Returns whether a later turn names this one's question or answer, to replace or continue it. */
  isReplaced(turn) {
    const ids = [turn.question.id, this.#messageIdOf(turn)]
    return this.#turnsAfter(turn).some(({ question, drops }) => ids.includes(question.id) || ids.includes(drops))
  }

  /** Returns the messages before a turn's question, or undefined if a later turn has dropped or continued its answer. */
  before(turn) {
    if (this.isReplaced(turn)) return undefined
    const index = indexOf(this.messages, turn.question.id)
    if (index >= 0) return this.messages.slice(0, index)
    const isEmptyAndLast = !turn.question.parts.length && !this.#turnsAfter(turn).length // no save has such a message
    return isEmptyAndLast ? this.messages : undefined
  }

  #turnsAfter(turn) {
    const turns = [...this.log.turns.values()]
    return turns.slice(turns.findIndex(({ id }) => id === turn.id) + 1)
  }

  #messageIdOf(turn) {
    return (this.answerOf(turn)?.message ?? baseOf(turn)).id
  }
}

async function confirmSave({ store }, log, save) {
  const entry = { type: 'save-confirmed', save }
  log.add(entry)
  await store.appendToLog(entry).catch((error) => {
    if (!(error instanceof BadTurn)) throw error // a full log can still be read
  })
}

export async function loadMessages({ load }) {
  const messages = await load()
  if (!Array.isArray(messages)) throw new TypeError(`load must return a list of messages, got ${typeOf(messages)}`)
  const bad = messages.findIndex((message) => !isMessage(message?.role === 'system' ? { ...message, role: 'user' } : message))
  if (bad >= 0) throw new TypeError(`each message from load must have a string as its id, a role and parts, unlike the one at index ${bad}`)
  return messages
}

/** Returns the messages that have parts, each in full. They are copies, so the app may change them. */
export async function wholeMessages({ store }, messages) {
  const stubs = messages.filter(isStub)
  const large = new Map(await mapBounded(stubs, async (stub) => [stub, await readNewest(store, stub)]))
  return messages.filter(({ parts }) => parts.length).map((message) => large.get(message) ?? copyOf(message))
}

/** Returns the model's prompt. It lacks the calls that will get no result, as after a Stop, since providers refuse those. */
export function promptOf(messages) {
  const current = messages.length ? lastStepOf(messages.at(-1)) : []
  const isOutdated = (part) => isApproved(part) && !current.includes(part)
  const cleaned = messages.map((message) => ({ ...message, parts: message.parts.filter((part) => !isOutdated(part)) }))
  return convertToModelMessages(cleaned, { ignoreIncompleteToolCalls: true })
}

export function indexOf(messages, id) {
  return messages.findLastIndex((message) => message.id === id)
}

export function withoutSystem(messages) {
  return messages.filter(({ role }) => role !== 'system')
}

/** Copies arrays and plain objects. Unlike `structuredClone`, it leaves the values of a database's own classes intact. */
function copyOf(value) {
  if (Array.isArray(value)) return value.map(copyOf)
  if (typeOf(value) !== 'Object') return value
  return Object.fromEntries(Object.entries(value).map(([key, each]) => [key, copyOf(each)]))
}
