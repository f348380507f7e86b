/**
 * Puts the history into a chat, and finds out what the app has changed there.
 *
 * While the history has the same messages, only those that have changed are replaced. So an edited question or a cut-off
 * end lasts until it is sent. Anything else replaces all, apart from the responses to tool calls.
 */

import { canonicalJson } from './ai-messages.js'
import { ToolResponses } from './ai-tool-parts.js'
import { isStub } from './conversation.js'

const UNDONE = 'riverbus: a change by setMessages was undone. Messages before the question must be changed at the backend.'

export class Mirror {
  responses = new ToolResponses()
  #given = new Map() // by its id, each message of the history as the chat last got it
  #known = new Set() // the id of each message that is not new to us
  #collected = new WeakSet() // messages
  #mustReplaceAll = true

  constructor(chat) {
    this.chat = chat
  }

  /** The chat's messages. Those that `useChat` returns are of one render only. */
  get messages() {
    if (!this.chat.setMessages) return this.chat.messages
    let messages
    this.chat.setMessages((present) => (messages = present))
    return messages
  }

  set messages(messages) {
    if (this.chat.setMessages) this.chat.setMessages(messages)
    else this.chat.messages = messages
  }

  /** Notes the chat's responses to tool calls. Returns its messages if the app has put new ones before the history. */
  inspect() {
    const present = this.messages
    for (const message of present) {
      if (message === present.at(-1) || !this.#collected.has(message)) this.responses.collect(message)
      this.#collected.add(message)
    }
    if (!present.length || this.#known.has(present[0].id)) return undefined
    if (!this.#given.size) this.#given = byId(present)
    for (const { id } of present) this.#known.add(id)
    return present
  }

  /** Takes a request's question. Returns the ids of the messages that the chat was given, and has cut off for it. */
  noteQuestion(question, present) {
    this.#known.add(question.id)
    this.reset()
    if (question.role === 'user' && this.#hasChanges(present.filter(({ id }) => id !== question.id))) console.warn(UNDONE)
    const given = [...this.#given.keys()]
    const lastKept = present.findLast(({ id }) => this.#given.has(id))
    if (lastKept) return given.slice(given.indexOf(lastKept.id) + 1).filter((id) => !present.some((each) => each.id === id))
    return present.length === 1 ? given : []
  }

  forgetResponses() {
    this.responses.clear()
    this.reset()
  }

  /** Has the next `show` undo the app's changes. */
  reset() {
    this.#mustReplaceAll = true
  }

  /** Puts the history into the chat. That keeps its version of a message that it `isBuilding`, or that is being fetched. */
  show(history, isBuilding) {
    const present = this.messages
    const inChat = byId(present)
    const given = byId(history)
    const versionOf = (message) => {
      const chatKnowsBetter = isBuilding(message.id) || isStub(message)
      return (chatKnowsBetter && inChat.get(message.id)) || this.responses.addTo(message)
    }
    const updated = (ofChat) => (isSame(given.get(ofChat.id), this.#given.get(ofChat.id)) ? ofChat : versionOf(given.get(ofChat.id)))
    const hasSameIds = areEqual([...given.keys()], [...this.#given.keys()])
    const next = hasSameIds && !this.#mustReplaceAll ? present.map(updated) : history.map(versionOf)
    this.#given = given
    this.#mustReplaceAll = false
    for (const { id } of history) this.#known.add(id)
    if (!areEqual(next, present)) this.messages = next
  }

  /** Returns whether the app has added, removed or reworded a message within the history. The last one may be growing. */
  #hasChanges(messages) {
    const first = messages.findIndex(({ id }) => this.#given.has(id))
    const given = [...this.#given.values()]
    const isChanged = (message, index) => {
      if (message.id !== given[index]?.id) return true
      return index < given.length - 1 && !isStub(given[index]) && textOf(message) !== textOf(given[index])
    }
    return first >= 0 && messages.slice(first).some(isChanged)
  }
}

function textOf({ parts }) {
  return parts.map(({ text }) => text).join('')
}

function byId(messages) {
  return new Map(messages.map((message) => [message.id, message]))
}

function areEqual(list, other) {
  return list.length === other.length && list.every((item, index) => item === other[index])
}

/** Each GET brings new copies of the stored messages, which must not undo the edit of a question. */
function isSame(message, other) {
  return message === other || (message.role === 'user' && canonicalJson(message) === canonicalJson(other))
}
