/**
 * Gives the history to the app's `save`.
 *
 * There is no lock. Each save marks its start and end in the log. Of saves that overlap, either may have written last,
 * so the one that ends last saves again. Until a save has run alone, readers apply the log's turns to what is stored.
 * They also do so until `load` has returned the save, because `load` may read a replica that lags (marks.js).
 */

import { isDeepStrictEqual } from 'node:util'
import { undoSave } from './deleting.js'
import { Snapshot, loadMessages, wholeMessages } from './history.js'
import { marksToAwait, unlessDeleted } from './marks.js'
import { asJson } from './transcript.js'
import { randomId } from '../platform.js'
import { randomized } from '../resume.js'
import { sleep } from '../retries.js'

const ROUNDS_MAX = 6 // what is left then stays in the log, for the next save
const JITTER_MS = 50
const RETRY_PAUSES_MS = [250, 1000]
const UNPACED_SAVES = 10

/** Saves until the database has all that the log has. */
export async function saveHistory(chat) {
  if (!chat.save) return
  for (let round = 0; round < ROUNDS_MAX; round++) {
    if (round > 1) await sleep(Math.random() * JITTER_MS * round)
    const [log, epoch] = await Promise.all([chat.store.readLog(), chat.store.readEpoch()])
    const isBeingDeleted = epoch !== undefined && [...log.turns.values()].at(-1)?.epoch !== epoch
    if (isBeingDeleted || !log.needsSave(Date.now())) return
    await saveOnce(chat, epoch)
  }
}

export async function saveWithRetries(chat) {
  for (const pauseMs of RETRY_PAUSES_MS) {
    try {
      return await saveHistory(chat)
    } catch {
      await sleep(randomized(pauseMs))
    }
  }
  await saveHistory(chat)
}

/** Returns whether opening the conversation should save it. If saves keep failing, their pause doubles, or they would fill the log. */
export function isSaveDue(log) {
  const now = Date.now()
  const tries = log.savesSinceChange()
  const isPaused = tries.length >= UNPACED_SAVES && now < tries.at(-1).time + 1000 * 2 ** (tries.length - UNPACED_SAVES)
  return !isPaused && log.needsSave(now)
}

async function saveOnce(chat, epoch) {
  const { store } = chat
  const save = randomId()
  const hasStarted = await store.appendToLog({ type: 'save-start', save, time: Date.now() })
  if (!hasStarted) return
  const marks = await saveChanges(chat, epoch).catch(async (error) => {
    await store.appendToLog({ type: 'save-end', save, failed: true })
    throw error
  })
  await store.appendToLog({ type: 'save-end', save, ...(marks && { failed: true, marks }) })
}

/** Returns the marks by which a later `load` confirms the save, unless `load` has returned the save already. */
async function saveChanges(chat, epoch) {
  const log = await chat.store.readLog()
  const snapshot = await Snapshot.take(chat, log)
  const messages = await wholeMessages(chat, snapshot.messages)
  const [before, written] = [asJson(snapshot.stored), asJson(messages)] // copies, since the app may change its lists
  if (!log.awaitsDatabase && isDeepStrictEqual(written, before)) return undefined
  try {
    await chat.save(messages)
  } finally {
    const newest = await chat.store.readEpoch()
    if (newest !== undefined && newest !== epoch) await undoSave(chat, newest)
  }
  const loaded = await loadMessages(chat).catch(() => undefined) // the save has succeeded, and the next load can confirm it
  return marksToAwait(log, { before, written, after: loaded && unlessDeleted(log, loaded) })
}
