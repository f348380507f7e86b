/**
 * Decides whether the model receives the backend's history, or `body.messages` as the app's route has changed them.
 *
 * A route may mask, trim or replace the posted messages, and the model must then receive the route's version. If the
 * route changes nothing, the model receives the backend's history, because a browser holds only the end of a long chat.
 * If the conversation has a `load` function, the posted messages are always ignored.
 */

import { digestOf } from '../ai-digest.js'
import { canonicalJson } from '../ai-messages.js'
import { counterpartsOf } from './continuation.js'
import { indexOf, wholeMessages } from './history.js'
import { hasResult, isApproved } from './transcript.js'
import { isStub } from '../conversation.js'

const ROUTE_CHANGES = 'route-changes-messages' // the type of an entry in the log

/** Returns the turn to record. If its page has sent no `digest`, it gets that of the messages as `ask` receives them. */
export function withDigest({ load }, { turn, messages }) {
  const needsDigest = !load && turn.digest === undefined && messages.length > 0
  return needsDigest ? { ...turn, receivedDigest: digestOf(messages) } : turn
}

/** Returns the model's messages. `before` is the backend's history before the question, and `message` is the answer so far. */
export async function messagesFor({ chat, turn, body }, before, message) {
  const asked = turn.question.role === 'user' ? [...before, turn.question] : before
  const history = await wholeMessages(chat, [...asked, message])
  const posted = body.messages
  const mayCount = !chat.load && Array.isArray(posted) && posted.length > 0 // a route may leave them out of its queue
  if (!mayCount || !(await usesPosted(chat, turn, posted, history))) return history

  const known = new Map(history.map((each) => [each.id, each]))
  const routes = posted.map(withoutStored)
  const current = turn.question.role === 'user' ? -1 : indexOfContinued(routes, turn.question)
  const merged = routes.map((each, index) => (index === current ? continued(turn, each, message) : withCallsOf(known.get(each.id), each)))
  return wholeMessages(chat, current < 0 ? [...merged, message] : merged)
}

/**
 * Returns whether the posted messages count, as they do once the route has changed those of any turn. The log remembers
 * the first change, or else a masked message would reach the model as soon as it is too old for a page to post it.
 */
async function usesPosted({ store }, turn, posted, history) {
  const digest = turn.digest ?? turn.receivedDigest
  const question = turn.question.role === 'user' ? posted[indexOf(posted, turn.question.id)] : undefined
  const hasOtherQuestion = question && contentOf(question) !== contentOf(turn.question) // a page posts its question twice
  const isChanged = hasOtherQuestion || (digest !== undefined && digest !== digestOf(posted))
  const isKnown = (await store.readEntries()).some((entry) => entry?.type === ROUTE_CHANGES)
  if (isChanged && !isKnown) await store.appendToLog({ type: ROUTE_CHANGES })
  return isChanged || isKnown || (turn.digest === undefined && differsFromHistory(turn, posted, history))
}

/** Returns whether a page without a digest would have posted anything but these: the end of its history, and the question. */
function differsFromHistory({ question, after }, posted, history) {
  const isForThisTurn = indexOf(posted, question.id) >= 0 || posted.at(-1).role === question.role
  const earlier = history.slice(0, indexOf(history, after) + 1)
  const expected = [...earlier, question].slice(-posted.length)
  const isSame = (each, index) => each.id === expected[index]?.id && (isStub(each) || contentOf(each) === contentOf(expected[index]))
  return isForThisTurn && !posted.every(isSame)
}

function contentOf({ role, parts }) {
  return canonicalJson([role, parts])
}

/** The route has seen only the excerpt of a stub, so the model must not receive the rest. */
function withoutStored(message) {
  const { stored: _, ...seen } = message
  return seen
}

/** Returns where the route has the message that a turn continues. A route with its own history may use other IDs. */
function indexOfContinued(routes, question) {
  const index = indexOf(routes, question.id)
  const hasItsCalls = counterpartsOf(routes.at(-1), question).size > 0
  return index < 0 && hasItsCalls ? routes.length - 1 : index
}

/** Returns the route's version of the message that a turn continues, with all that the backend has added or must still run. */
function continued({ question, resumes }, routes, message) {
  const pairs = counterpartsOf(message, routes)
  if (resumes) return { ...message, parts: message.parts.map((part) => (pairs.has(part) ? callFrom(part, pairs.get(part)) : part)) }
  const { length } = question.parts
  const isMissing = (part, index) => isApproved(question.parts[index]) && !pairs.has(part)
  const asked = { parts: message.parts.slice(0, length) }
  return { ...routes, parts: [...withCallsOf(asked, routes, true).parts, ...asked.parts.filter(isMissing), ...message.parts.slice(length)] }
}

/** Returns a route's message with the backend's state of each call. Only an approval that the backend knows can run a tool. */
function withCallsOf(known, routes, isCurrent = false) {
  const pairs = counterpartsOf(routes, known ?? { parts: [] })
  const mayStay = (part) => !isApproved(part) || (isCurrent && [...pairs.values()].includes(part))
  const parts = routes.parts.map((part) => (pairs.has(part) ? callFrom(pairs.get(part), part) : part))
  return { ...routes, parts: parts.filter(mayStay) }
}

/** Returns the route's part only if it has the backend's result state, since the route may have masked that result. */
function callFrom(known, routes) {
  return hasResult(known) && hasResult(routes) && known.state === routes.state ? routes : known
}
