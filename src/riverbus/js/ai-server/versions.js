/**
 * Keeps a chat's storage linear in the number of tool calls. contrib/ai/versions.py implements the same rules.
 *
 * Each output of a browser's tool, and each approval, stores the whole assistant message twice: as a turn's question,
 * and as that turn's answer. Entries cannot be removed from the log, so only the first versions of the message are
 * stored there. Each later version is stored in a separate stream, which is deleted once the next turn's answer is
 * recorded. If a crash prevents the deletion, the stream expires, because no backend renews it.
 */

import { bytesOf } from './store.js'
import { Log, messagesIn } from '../conversation-log.js'
import { isStub } from '../conversation.js'

const LOGGED_BYTES_MAX = 64 * 1024 // of the versions of one message. Up to here, a page needs no further request
const SMALL_BYTES_MAX = 1024 // a stub would save little

/** Returns a question or an answer as the log holds it, and writes it to a stream of its own if necessary. */
export function writeVersion(store, log, message) {
  const logged = [...log.turns.values(), ...log.answers.values()].map((entry) => entry.question ?? entry.message)
  const versions = logged.filter(({ id, role }) => id === message.id && role === 'assistant')
  return store.writeMessage(message, bytesOf(versions) > LOGGED_BYTES_MAX ? SMALL_BYTES_MAX : undefined)
}

/** Returns the IDs of the turns whose message a later recorded answer has replaced. */
export function replacedTurns(log) {
  const recorded = [...log.turns.values()].filter(({ id }) => log.answers.has(id))
  return new Set(recorded.map(({ continues }) => continues).filter((id) => log.turns.has(id) && log.answers.has(id)))
}

/** Removes the versions of a turn that is replaced. Equal versions share a stream, so another turn may still need one. */
export async function removeVersions(store, turnId) {
  const entries = await store.readEntries()
  const log = new Log(entries)
  const replaced = replacedTurns(log)
  if (!replaced.has(turnId)) return
  const isCurrent = (id) => log.turns.has(id) && !replaced.has(id)
  const ownerOf = (entry) => entry?.id ?? entry?.turn
  const neededIn = (entry) => (isCurrent(ownerOf(entry)) ? messagesIn(entry) : messagesIn({ earlier: entry?.earlier }))
  const needed = new Set(store.urlsOf(entries.flatMap(neededIn)))
  const versions = entries.filter((entry) => ownerOf(entry) === turnId).flatMap(messagesIn).filter(({ role }) => role === 'assistant')
  await store.remove(store.urlsOf(versions).filter((url) => !needed.has(url)))
}

/** Returns a message in full, or undefined if its stream is gone. */
export async function readVersion(store, message) {
  const whole = await store.readMessage(message)
  const isExcerpt = isStub(message) && whole.parts === message.parts
  return isExcerpt ? undefined : whole
}

/** Returns a message in full. If this version has been removed, returns the version that has replaced it. */
export async function readNewest(store, message) {
  const whole = await readVersion(store, message)
  if (whole) return whole
  const log = await store.readLog()
  const newest = [...log.turns.keys()].map((id) => log.answers.get(id)?.message).findLast((each) => each?.id === message.id)
  return newest && newest.stored !== message.stored ? readNewest(store, newest) : store.readMessage(message)
}
