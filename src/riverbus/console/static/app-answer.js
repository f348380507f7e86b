// Folds the records that come with every token, so that an answer is one row of the log, and so is each of its readers.

import { many } from './figures.js'

const STEPS_KEPT = 6

/** Names the row that a record is folded into. Null if it has a row of its own. */
export function foldOf({ kind, what, stream, user, details }) {
  if (kind === 'stream' || kind === 'append') return JSON.stringify([stream])
  if (what === 'long-poll') return JSON.stringify([stream, user, details.address?.replace(/:\d+$/, '')])
  return null
}

/** Returns the record of a row after one more. `before` is undefined for the first. */
export const folded = (before, record) => (record.kind === 'reader' ? withPoll(before, record) : withWrite(before, record))

function withPoll(before, record) {
  if (!before) return { ...record, polls: 1, firstText: record.text }
  const polls = before.polls + 1
  return { ...before, polls, text: `${before.firstText}: ${many(polls, 'poll')}` }
}

/** Appends and ends come from different nodes, so a record may be older than the one before it. */
function withWrite(before, record) {
  const answer = { ...(before ?? { ...record, kind: 'stream', steps: [], length: 0, latestMs: 0 }) }
  const { length, messages = 0, attempt, end } = record.details
  if (record.at_ms >= answer.latestMs) {
    answer.latestMs = record.at_ms
    answer.length = length ?? answer.length + messages
    answer.attempt = attempt
  }
  if (record.kind === 'append') {
    answer.details = record.details
    answer.process = record.process
    answer.way = { http: 'last append over HTTP', xadd: 'last append by XADD' }[record.what]
  } else {
    const steps = [...answer.steps, record.text.replace(`stream ${record.stream}`, 'It')]
    answer.steps = steps.length > STEPS_KEPT ? ['Earlier steps are not shown', ...steps.slice(1 - STEPS_KEPT)] : steps
    answer.advice = record.advice
    answer.end = end
  }
  const facts = [many(answer.length, 'message'), answer.way, answer.attempt && `attempt ${answer.attempt}`, answer.end]
  answer.text = `${record.stream}: ${facts.filter(Boolean).join(', ')}`
  return answer
}
