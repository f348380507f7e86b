/**
 * Preserves the text of an interrupted attempt, in case the next attempt produces less.
 *
 * Restarting an answer empties the answer's stream, and a turn that resumes an answer discards the unfinished step. In
 * both cases, the message is first copied to the journal as a *draft*. If the answer remains incomplete, the backend
 * records the final message or one of the drafts, whichever has the most text.
 */

import { isDeepStrictEqual } from 'node:util'
import { isToolUIPart } from 'ai'
import { baseOf } from '../ai-messages.js'
import { JournalWriter, groupsOf } from './journal.js'
import { finalChunks, journalOf } from './kept.js'
import { bytesOf } from './store.js'
import { messageOf } from './transcript.js'
import { randomId } from '../platform.js'

/** Keeps what the answer's stream has, before a restart. */
export async function keepStreamed(chat, turn) {
  const answer = await chat.store.readAnswer(turn.id)
  if (!answer.chunks.length || ['complete', 'stopped'].includes(answer.end)) return
  const chunks = finalChunks(turn.question, await journalOf(chat, turn, answer), answer.chunks)
  await keep(chat, turn, answer.attempt, await messageOf(turn, chunks))
}

/** Keeps the recorded message of the answer that a turn resumes. */
export async function keepResumed(chat, { turn, log }) {
  const record = log.answers.get(turn.continues)
  if (record) await keep(chat, turn, 0, await chat.store.readMessage(record.message))
}

/** Returns the fullest of a turn's message and its drafts. A draft counts only if it has each of the message's calls. */
export function fullest(turn, journal, message) {
  const calls = message.parts.filter((part) => isToolUIPart(part) && part.state !== 'input-streaming')
  const hasCalls = ({ parts }) => calls.every((call) => parts.some((part) => isDeepStrictEqual(part, call)))
  return draftsOf(turn, journal).filter(hasCalls).reduce((best, draft) => (isFuller(draft, best) ? draft : best), message)
}

/** Writes a draft, without the parts that it shares with the turn's question. Its last entry has the message's other fields. */
async function keep({ store }, turn, attempt, { parts, ...fields }) {
  const base = baseOf(turn).parts
  const shared = parts.findIndex((part, index) => !isDeepStrictEqual(part, base[index]))
  if (shared < 0) return
  const journal = new JournalWriter(store, turn.id, attempt)
  const draft = randomId()
  const groups = groupsOf(parts.slice(shared))
  let from = shared
  for (const group of groups) {
    await journal.write({ type: 'draft', draft, from, parts: group, fields: group === groups.at(-1) ? fields : undefined })
    from += group.length
  }
}

function draftsOf(turn, { drafts: entries }) {
  return entries.filter(({ fields }) => fields).map((last) => {
    const parts = [...baseOf(turn).parts]
    for (const entry of entries.filter(({ draft }) => draft === last.draft)) parts.splice(entry.from, entry.parts.length, ...entry.parts)
    return { ...last.fields, parts: parts.slice(0, last.from + last.parts.length) }
  })
}

/** Compares the text for the user first, and then all else, such as reasoning and files. */
function isFuller(draft, message) {
  const textLength = ({ parts }) => parts.reduce((sum, part) => sum + (part.type === 'text' ? part.text.length : 0), 0)
  return (textLength(draft) - textLength(message) || bytesOf(draft.parts) - bytesOf(message.parts)) > 0
}
