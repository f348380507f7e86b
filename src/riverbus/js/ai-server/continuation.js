/** Adds a page's approvals and tool outputs to the backend's version of an answer. Nothing else of the page's version counts. */

import { isDeepStrictEqual } from 'node:util'
import { isToolUIPart } from 'ai'
import { UNKNOWN_OUTCOME } from '../ai-messages.js'
import { indexOf } from './history.js'
import { journalOf, keptChunks } from './kept.js'
import { RESTARTABLE_ENDS, appendRecord } from './records.js'
import { BadTurn, stale } from './requests.js'
import { asJson, hasResult, isApproved, messageOf } from './transcript.js'

/** Returns the turn's `question`, the turn that it `continues`, and that one's attempt if a late job could add another. */
export async function continuationOf(chat, snapshot, history, turn) {
  const previous = snapshot.writerOf(turn.question.id)
  const record = previous && snapshot.answerOf(previous)
  if (previous && !record?.end) throw stale('its message is still being written')
  const isRestartable = RESTARTABLE_ENDS.includes(record?.end)
  const link = { continues: previous?.id ?? null, continuesAttempt: isRestartable ? record.attempt : undefined }

  const isEmptyAndCurrent = record?.message.parts.length === 0 && snapshot.before(previous) // no save has such a message
  const known = history[indexOf(history, turn.question.id)] ?? (isEmptyAndCurrent ? record.message : undefined)
  if (!known) throw stale('its message is gone')
  if (known.role !== 'assistant') throw new BadTurn("the assistant's message must not have the id of another role's message")

  const ours = await chat.store.readMessage(known)
  if (record && lacksResults(ours, await chat.store.readMessage(record.message))) throw stale('the database lacks the result of a call that has run')
  if (!turn.resumes) return { ...link, question: withResponses(ours, turn.question) }
  if (!isRestartable) throw stale('its answer is not interrupted')
  return { ...link, question: await keptMessage(chat, previous, ours) }
}

/** Throws if a page asks to resume one turn, and the fitted `turn` would resume a later one. */
export function checkResume(posted, turn) {
  const interrupted = posted.resumes && posted.continues
  if (interrupted && interrupted !== turn.continues) throw stale('its answer has been resumed already')
}

/** Records the outputs that a page's tools have added to an answer which no turn has continued. */
export async function recordOutputs(chat, snapshot, theirs) {
  const known = snapshot.messages[indexOf(snapshot.messages, theirs.id)]
  const writer = known && snapshot.writerOf(theirs.id)
  const record = writer && snapshot.answerOf(writer)
  if (!record?.end) return
  const ours = await chat.store.readMessage(known)
  const message = merged(ours, theirs, withOutput)
  if (message !== ours) await appendRecord(chat, snapshot.log, { ...record, message, results: record.results + 1 })
}

/** Returns what a later attempt would keep of a turn's recorded message. */
async function keptMessage(chat, logged, recorded) {
  const turn = { ...logged, question: await chat.store.readMessage(logged.question) }
  const journal = await journalOf(chat, turn, await chat.store.readAnswer(turn.id))
  if (journal.isUnsafe) throw new BadTurn('this answer must not be resumed, since its tools could run twice', 409)
  const kept = await messageOf(turn, keptChunks(turn.question, journal, chat.safeToRepeat))
  const hasLostJournal = journal.isEmpty && recorded.parts.filter(hasResult).length > kept.parts.filter(hasResult).length
  return hasLostJournal ? recorded : { ...kept, id: recorded.id }
}

/** Returns whether a stored message still waits for a call that has ended, as after a restore of the database. */
function lacksResults(stored, recorded) {
  return [...counterpartsOf(stored, recorded)].some(([ofStored, ofRecorded]) => hasResult(ofRecorded) && !hasResult(ofStored))
}

/** Returns our message with the approvals and outputs for which it waits. Throws if the page's version is behind. */
function withResponses(ours, theirs) {
  const message = merged(ours, theirs, (our, their) => (our.state === 'approval-requested' ? withApproval(our, their) : withOutput(our, their)))
  if (message !== ours) return message
  const isBehind = sizeOf(theirs) < sizeOf(ours) || [...counterpartsOf(ours, theirs)].some(([our, their]) => answersAgain(our, their))
  if (isBehind) throw stale('its message has been continued already')
  return ours
}

/** Merges each of our calls with theirs. Returns our message itself if none changes. */
function merged(ours, theirs, merge) {
  const counterparts = counterpartsOf(ours, theirs)
  const parts = ours.parts.map((part) => (counterparts.has(part) ? merge(part, counterparts.get(part)) : part))
  return parts.every((part, index) => part === ours.parts[index]) ? ours : { ...ours, parts }
}

/** Maps our calls to theirs. Those with one id are paired in their order. */
export function counterpartsOf(ours, theirs) {
  const unpaired = theirs.parts.filter(isToolUIPart)
  const counterparts = new Map()
  for (const part of ours.parts.filter(isToolUIPart)) {
    const index = unpaired.findIndex(({ toolCallId }) => toolCallId === part.toolCallId)
    if (index >= 0) counterparts.set(part, unpaired.splice(index, 1)[0])
  }
  return counterparts
}

function withApproval(part, { approval }) {
  const isResponse = approval?.id === part.approval.id && typeof approval.approved === 'boolean'
  if (!isResponse) return part
  return { ...part, state: 'approval-responded', approval: { ...part.approval, approved: approval.approved, reason: approval.reason } }
}

function withOutput(part, { state, output, errorText }) {
  const waitsForOutput = part.state === 'input-available' || isApproved(part)
  if (waitsForOutput && state === 'output-available') return { ...part, state, output: output ?? null }
  if (waitsForOutput && state === 'output-error') return { ...part, state, errorText }
  return part
}

/** Returns whether the page responds to a call that has another response already. */
function answersAgain(our, their) {
  if (their.state === 'approval-responded') return our.state !== their.state || our.approval.approved !== their.approval.approved
  if (!hasResult(their) || their.errorText === UNKNOWN_OUTCOME) return false
  return our.state !== their.state || !isDeepStrictEqual(asJson(our.output), asJson(their.output))
}

function sizeOf({ parts }) {
  return parts.filter(({ type }) => type !== 'step-start').length
}
