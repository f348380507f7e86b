/** Records what a page posts: a turn, fitted to the backend's history, or the claim of a tool call. */

import { checkResume, continuationOf, recordOutputs } from './continuation.js'
import { undoTurn } from './deleting.js'
import { Snapshot, indexOf, withoutSystem } from './history.js'
import { settle } from './records.js'
import { BadTurn, stale } from './requests.js'
import { ENTRY_BYTES_MAX, bytesOf, mapBounded } from './store.js'
import { asJson } from './transcript.js'
import { readVersion, writeVersion } from './versions.js'
import { quoted } from '../arguments.js'
import { historyOf } from '../conversation-history.js'
import { messagesIn } from '../conversation-log.js'
import { answerUrl } from '../conversation.js'
import { sleep } from '../retries.js'

const UNCOPIED_FIELDS = ['type', 'answered', 'continues', 'continuesAttempt', 'messageId']
const END_PAUSES_MS = [50, 100, 200, 400, 800] // a user may approve a call just before its answer ends
const CROWDED_INLINE_BYTES_MAX = 2048 // for the earlier messages of a turn that would not fit one entry

/** Records a turn, unless the log has it. Returns the `turn` as it is recorded, and the `log` with it. */
export async function recordTurn(chat, posted) {
  const { store } = chat
  const [{ log, unrecorded }, epoch] = await Promise.all([settleFor(chat, posted), store.readEpoch()])
  const isBeforeDeletion = epoch !== undefined && posted.epoch !== epoch
  if (isBeforeDeletion) throw deleted()
  const known = log.turns.get(posted.id)
  if (known) return { log, turn: asJson({ ...known, question: await store.readMessage(known.question) }) }

  const snapshot = await Snapshot.take(chat, log, unrecorded)
  const turn = asJson({ ...(await fitted(chat, snapshot, posted)), epoch })
  checkResume(posted, turn)
  await mapBounded(posted.answered ?? [], (message) => recordOutputs(chat, snapshot, message))
  const [logWithTurn] = await Promise.all([append(chat, log, turn), store.renewMessages(snapshot.messages)])
  await stopDropped(store, new Snapshot(logWithTurn, undefined, unrecorded), snapshot, logWithTurn.turns.get(turn.id))
  return { log: logWithTurn, turn }
}

/** Records that a page wants to run a call. The page reads in the log whether it was the first. */
export async function recordClaim({ store }, { id, claim: { toolCallId, page } }) {
  const log = await store.readLog()
  if (!log.turns.has(id)) throw stale('the answer with this call is gone')
  if (log.claimant(id, toolCallId)) return
  const earlierClaimant = await inheritedClaimant(store, log, log.turns.get(id), toolCallId)
  await store.appendToLog({ type: 'claim', turn: id, toolCallId, page: earlierClaimant ?? page })
}

/** Returns the page that has claimed a call in an earlier turn, if the call still waited when this turn began. */
async function inheritedClaimant(store, log, turn, toolCallId) {
  const previous = log.turns.get(turn.continues)
  if (!previous) return undefined
  const question = await readVersion(store, turn.question) // if it has been removed, the call may have waited in it
  const isInherited = !question || question.parts.some((part) => part.toolCallId === toolCallId && part.state === 'input-available')
  if (!isInherited) return undefined
  return log.claimant(previous.id, toolCallId) ?? inheritedClaimant(store, log, previous, toolCallId)
}

/** Settles the log. If the turn continues a message that is being written, waits briefly for its end. */
async function settleFor(chat, { id, question }) {
  for (const pauseMs of END_PAUSES_MS) {
    const settled = await settle(chat)
    const isRunning = [...settled.unrecorded.values()].some(({ end, message }) => !end && message.id === question.id)
    if (!isRunning || settled.log.turns.has(id)) return settled
    await sleep(pauseMs)
  }
  return settle(chat)
}

/** Returns the turn to record for a posted one. Throws if it does not fit the history. */
async function fitted(chat, snapshot, posted) {
  const earlier = chat.load ? [] : newMessages(snapshot, posted.earlier ?? [])
  const turn = {
    ...without(posted, UNCOPIED_FIELDS),
    question: without(posted.question, ['stored']),
    drops: posted.drops ?? undefined,
    earlier: earlier.length ? earlier : undefined,
  }
  const history = withEarlier(snapshot.messages, earlier)
  const end = turn.drops === undefined ? history.length : indexOf(history, turn.drops)
  if (end < 0 || history[end]?.role === 'system') throw stale('the message that it replaces is gone')
  const remaining = history.slice(0, end)
  const isQuestion = turn.question.role === 'user'
  const fields = isQuestion ? await questionFields(chat, history, turn) : await continuationOf(chat, snapshot, remaining, turn)
  return { ...turn, ...fields, after: predecessorOf(remaining, turn.question) }
}

async function questionFields({ generateMessageId }, history, turn) {
  const namesake = history[indexOf(history, turn.question.id)]
  if (namesake && namesake.role !== 'user') throw new BadTurn("a question must not have the id of another role's message")
  const drops = turn.drops ?? namesake?.id
  if (!generateMessageId) return { drops }
  const messageId = await generateMessageId()
  const isNewId = typeof messageId === 'string' && messageId !== '' && indexOf([...history, turn.question], messageId) < 0
  if (!isNewId) throw new TypeError(`generateMessageId must return a new string each time, got ${quoted(messageId)}`)
  return { drops, messageId }
}

/** Returns those of a page's own messages that the log has never named, or whose text it has lost. */
function newMessages({ log }, earlier) {
  const answers = [...log.answers.values()].filter(({ end }) => end !== 'expired')
  const named = new Set([...log.turns.values(), ...answers].flatMap(messagesIn).map(({ id }) => id))
  return earlier.filter(({ id }) => !named.has(id)).map((message) => without(message, ['stored']))
}

/** Returns the history as a turn finds it, once its earlier messages are in place. */
function withEarlier(messages, earlier) {
  const question = { id: Symbol('placeholder'), role: 'user' }
  return historyOf(messages, [{ question, earlier }], () => undefined).slice(0, -1)
}

function predecessorOf(history, question) {
  const index = indexOf(history, question.id)
  const before = index < 0 ? history : history.slice(0, index)
  return withoutSystem(before).findLast(({ parts }) => parts.length)?.id ?? null
}

/** Creates a turn's streams, appends it, and returns the log. Throws if another turn or a deletion has come first. */
async function append(chat, logBefore, turn) {
  const { store } = chat
  const entry = await entryOf(store, logBefore, turn)
  await Promise.all([store.createLog(), store.create(answerUrl(store.url, turn.id))])
  if (turn.skipsAnswer) await store.stopAnswer(turn.id)
  await store.appendToLog(entry)
  const [log, epoch] = await Promise.all([store.readLog(), store.readEpoch()])
  if (epoch !== turn.epoch) {
    await undoTurn(chat, entry, epoch)
    throw deleted()
  }
  if (log.turns.has(turn.id)) return log
  await store.remove([answerUrl(store.url, turn.id)])
  throw stale('another device has changed it first')
}

/** Returns a turn as the log holds it, and writes its large messages. */
async function entryOf(store, log, turn) {
  const fits = (entry) => bytesOf(entry) <= ENTRY_BYTES_MAX
  const question = await writeVersion(store, log, turn.question)
  for (const inlineBytesMax of [undefined, CROWDED_INLINE_BYTES_MAX]) {
    const earlier = turn.earlier && (await mapBounded(turn.earlier, (message) => store.writeMessage(message, inlineBytesMax)))
    const entry = { ...turn, question, earlier }
    if (fits(entry)) return entry
  }
  throw new BadTurn(`a turn without its large messages must have at most ${ENTRY_BYTES_MAX} bytes as JSON`, 413)
}

/** Stops the running answers that a turn has dropped. `before` is the snapshot to which it was fitted. */
async function stopDropped(store, now, before, turn) {
  if (turn.drops === undefined) return
  const remaining = historyOf(before.messages, [turn], () => undefined)
  const hasLostQuestion = ({ question }) => indexOf(before.messages, question.id) >= 0 && indexOf(remaining, question.id) < 0
  const running = [...now.log.turns.values()].filter((other) => other !== turn && !now.answerOf(other)?.end)
  const dropped = running.filter((other) => hasLostQuestion(other) || now.isReplaced(other))
  await mapBounded(dropped, ({ id }) => store.stopAnswer(id))
}

function without(object, fields) {
  return Object.fromEntries(Object.entries(object).filter(([field]) => !fields.includes(field)))
}

function deleted() {
  return new BadTurn('this conversation was deleted', 410)
}
