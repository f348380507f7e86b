/** Copies ended answers into the log. Their writer does that, or else whichever backend next uses the conversation. */

import { fullest } from './drafts.js'
import { finalChunks, journalOf } from './kept.js'
import { BadTurn } from './requests.js'
import { mapBounded } from './store.js'
import { isApproved, messageOf } from './transcript.js'
import { readNewest, removeVersions, replacedTurns, writeVersion } from './versions.js'
import { isStub } from '../conversation.js'

export const RESTARTABLE_ENDS = ['failed', 'cancelled', 'abandoned']
const STILL_RUNNING = 'This call is still running, and may take effect. Do not repeat it.'

/** Returns a turn's answer as it is now, in the form of a log's entry. It has no `end` while its stream is open. */
export async function readRecord(chat, logged) {
  const [question, answer] = await Promise.all([chat.store.readMessage(logged.question), chat.store.readAnswer(logged.id)])
  const replaced = question.role === 'assistant' && (await replacedRecord(chat, logged.id))
  if (replaced) return replaced
  const turn = { ...logged, question }
  const { end, attempt, chunks } = answer
  const record = { type: 'answer', turn: turn.id, end, attempt, results: 0 }
  if (!end || end === 'complete') return { ...record, message: await messageOf(turn, chunks) }
  const journal = await journalOf(chat, turn, answer) // after the end, so that it has every call that has begun
  const message = fullest(turn, journal, await messageOf(turn, finalChunks(question, journal, chunks)))
  return { ...record, message, results: journal.results, error: RESTARTABLE_ENDS.includes(end) ? journal.errorText : undefined }
}

/** Returns the log's record of a turn whose question may have been removed, since the chunks alone make no message. */
async function replacedRecord({ store }, turnId) {
  const log = await store.readLog()
  if (!replacedTurns(log).has(turnId) || !isStub(log.turns.get(turnId).question)) return undefined
  const record = log.answers.get(turnId)
  return { ...record, message: await readNewest(store, record.message) }
}

/** Returns by turn the answers before a turn that the log lacks, as its model gets them. */
export async function readUnrecorded(chat, log, turn) {
  const turns = [...log.turns.values()]
  const earlier = turns.slice(0, turns.findIndex(({ id }) => id === turn.id))
  const unrecorded = earlier.filter(({ id }) => !log.answers.has(id))
  return new Map(await mapBounded(unrecorded, async (each) => [each.id, withRunningCalls(await readRecord(chat, each))]))
}

/** Gives each running call a note as its output, since a model gets no call without one. */
function withRunningCalls(record) {
  if (record.end) return record
  const isRunning = (part) => isApproved(part) || part.state === 'input-available' || part.preliminary
  const noted = { state: 'output-available', output: STILL_RUNNING, preliminary: undefined }
  const parts = record.message.parts.map((part) => (isRunning(part) ? { ...part, ...noted } : part))
  return { ...record, message: { ...record.message, parts } }
}

/** Appends the record of an ended answer, unless the log has it. */
export async function appendRecord({ store }, log, record) {
  if (!record.end || !log.turns.has(record.turn) || !log.isNewer(record)) return
  const message = await writeVersion(store, log, record.message)
  const isStored = await store.appendToLog({ ...record, message })
  if (message === record.message) return
  const isDeleted = !isStored || (await store.readEpoch()) !== log.turns.get(record.turn).epoch
  if (isDeleted && (await store.readAnswerState(record.turn)).end === 'expired') await store.remove(store.urlsOf([message]))
  await removeVersions(store, log.turns.get(record.turn).continues)
}

/** Records the ended answers that the log lacks. Returns the `log`, and by turn the answers that are still `unrecorded`. */
export async function settle(chat) {
  const log = await chat.store.readLog()
  const turns = [...log.turns.values()]
  const mayBeRestarted = (turn) => turn === turns.at(-1) && RESTARTABLE_ENDS.includes(log.answers.get(turn.id).end)
  const unsettled = turns.filter((turn) => !log.answers.has(turn.id) || mayBeRestarted(turn))
  const records = await mapBounded(unsettled, async (turn) => {
    const record = await readRecord(chat, turn)
    await appendRecord(chat, log, record).catch((error) => {
      if (!(error instanceof BadTurn)) throw error // a full log can still be read. The answer's writer has reported it
    })
    return record
  })
  const hasGrown = records.some((record) => record.end && log.isNewer(record))
  const settled = hasGrown ? await chat.store.readLog() : log
  const unrecorded = records.filter((record) => settled.isNewer(record))
  return { log: settled, unrecorded: new Map(unrecorded.map((record) => [record.turn, record])) }
}
