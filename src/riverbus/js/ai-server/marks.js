/**
 * Determines which save is contained in a result of `load`. contrib/ai/marks.py implements the same rules.
 *
 * `load` may read a lagging replica or a cache, so the backend must check whether the result contains the latest save.
 * Comparing whole versions of the history does not work, because `save` may change the messages that it stores.
 *
 * The backend compares *marks* instead. A mark is the hash of one property of a version, such as a message's ID. If
 * `load` has not returned a save yet, the backend logs marks that only the saved version has. A later result of `load`
 * contains that save if the result has one of those marks.
 */

import { createHash } from 'node:crypto'

const MARK_LENGTH = 16

/** Returns the messages from `load`, or none if they predate a deletion. */
export function unlessDeleted(log, loaded) {
  if (!log.deletedMarks.length) return loaded
  const marks = marksOf(log, loaded)
  return log.deletedMarks.some((mark) => marks.has(mark)) ? [] : loaded
}

/** Returns the ID of the newest unconfirmed save that the stored messages contain, if there is one. */
export function newestSaveIn(log, stored) {
  const saves = log.unconfirmedSaves().filter(({ isOverlapped }) => !isOverlapped)
  if (!saves.length) return undefined
  const marks = marksOf(log, stored)
  return saves.findLast((save) => save.marks.some((mark) => marks.has(mark)))?.id
}

/**
 * Returns the marks for a save of `written`, or undefined if `load` has already returned that save.
 *
 * `before` and `after` are what `load` returned around the save. `after` is undefined if `load` has failed.
 */
export function marksToAwait(log, { before, written, after }) {
  const marks = marksOfSave(log, before, written)
  if (!after) return marks
  const present = marksOf(log, after)
  if (marks.some((mark) => present.has(mark))) return undefined
  if (log.awaitsDatabase) return marks // the change could then be that of an earlier write
  const endsEarlier = !after.length || written.slice(0, -1).some(({ id }) => id === after.at(-1).id)
  const hasChanged = !endsEarlier && outlineOf(after) !== outlineOf(before)
  return hasChanged || outlineOf(after) === outlineOf(written) ? undefined : marks
}

/** Returns marks for the version that `load` still returns after a deletion. A greeting that `load` adds does not count. */
export function marksOfUndeleted(before, after) {
  const isUndeleted = after.some(({ role }) => role === 'user') && endMark(after, '') === endMark(before, '')
  return isUndeleted ? [endMark(after, '')] : []
}

/** A version with the answer that was recorded last also has all earlier changes, so that answer identifies a save. */
function marksOfSave(log, before, written) {
  const answer = written.find(({ id }) => id === log.lastAnswer?.id)
  if (answer && !log.lastAnswer.isNew) return [contentMark(answer)]
  const taken = new Set([...marksOf(log, before), ...log.unconfirmedSaves().flatMap(({ marks }) => marks)])
  const endMarks = answer ? [endMark(written, '')] : [endMark(written, ''), endMark(written, written.at(-1)?.id ?? '')]
  return [...(answer ? [idMark(answer)] : []), ...endMarks.filter((mark) => !taken.has(mark))]
}

/** An ID that the log does not know was assigned by the database, so only the text can identify that message. */
function marksOf(log, messages) {
  const lastId = messages.at(-1)?.id
  const end = endMark(messages, log.messageIds.has(lastId) ? lastId : '')
  return new Set([...messages.map(idMark), ...messages.map(contentMark), end])
}

function outlineOf(messages) {
  return messages.map(contentMark).join()
}

function idMark({ id }) {
  return hashOf(['id', id])
}

function contentMark(message) {
  const calls = message.parts.filter(({ toolCallId }) => toolCallId).flatMap(({ toolCallId, state }) => [toolCallId, state])
  return hashOf(['content', message.id, textOf(message), ...calls])
}

function endMark(messages, lastId) {
  return hashOf(['end', lastId, ...messages.slice(-2).map(textOf)])
}

function textOf({ parts }) {
  return parts.map(({ type, text }) => (type === 'text' ? text : '')).join('')
}

function hashOf(fields) {
  return createHash('sha256').update(fields.join('\n')).digest('hex').slice(0, MARK_LENGTH)
}
