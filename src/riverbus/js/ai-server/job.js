/** Answers one recorded turn: decides whether an attempt follows, and records and saves the answer at its end. */

import { AnswerAttempt } from './attempt.js'
import { keepStreamed } from './drafts.js'
import { LOST_TO_OTHERS, isLoss, report } from './failures.js'
import { Snapshot } from './history.js'
import { journalOf } from './kept.js'
import { appendRecord, readRecord } from './records.js'
import { saveWithRetries } from './saving.js'
import { answerUrl } from '../conversation.js'
import { retryPauseMs } from '../resume.js'
import { sleep } from '../retries.js'
import { writeStream } from '../writer.js'

const RETRY_PAUSE_MS = 500 // doubles with each attempt
const RETRY_PAUSE_MS_MAX = 30000
const RETAKE_S = 3 // beyond the pause. Readers of a dead backend wait this long too
const QUEUE_RETRY_S_DEFAULT = 90

export class Job {
  #guards = []

  /** `turn` has its question in full, and `log` has the turn. */
  constructor(chat, { turn, log, body, generate, onError }) {
    this.chat = chat
    this.turn = turn
    this.log = log
    this.body = body
    this.generate = generate
    this.onError = onError
  }

  get hasBegun() {
    return this.#guards.length > 0
  }

  /** Makes one attempt for a queue, if one may follow. Returns the `end` and `message`, or throws the attempt's error. */
  async runOnce(options) {
    const terms = { again: 'restart', retryWithin: QUEUE_RETRY_S_DEFAULT, ...options }
    const outcome = (await this.#endWithoutAttempt()) ?? (await this.#attempt(terms))
    if (LOST_TO_OTHERS.includes(outcome.end)) return { end: outcome.end, message: undefined }
    if ('error' in outcome) {
      const hasEnded = outcome.isFinal || terms.retryWithin === 0
      if (hasEnded) await this.#reporting(this.#conclude(outcome))
      throw outcome.error
    }
    return resultOf(await this.#conclude(outcome))
  }

  /** Makes attempts until one ends the answer. Throws if the first can't take the stream. */
  async runToEnd({ attempts, onBegin, onEnd, ...options }) {
    const outcome = await this.#attemptRepeatedly(attempts, options, onBegin)
    if (LOST_TO_OTHERS.includes(outcome.end)) return
    const record = await this.#readEnd(outcome)
    await this.#reporting(this.#store(record))
    const { end, message } = resultOf(record)
    const isOurs = this.hasBegun && message
    if (isOurs) await onEnd?.({ end, turn: this.turn, message })
    await Promise.all(this.#guards.map((guard) => guard.whenIdle()))
  }

  /** Adds the result of a tool that has outlasted its attempt, as after a Stop. */
  async onLateResult() {
    await this.#reporting(this.#conclude({}))
  }

  async #attemptRepeatedly(attempts, options, onBegin) {
    for (let number = 1; ; number++) {
      const pauseMs = number < attempts ? Math.round(retryPauseMs(number - 1, { firstMs: RETRY_PAUSE_MS, maxMs: RETRY_PAUSE_MS_MAX })) : 0
      const terms = { again: number > 1 ? 'restart' : undefined, retryWithin: pauseMs && pauseMs / 1000 + RETAKE_S }
      const outcome = await this.#attempt({ ...options, ...terms }, onBegin)
      const mayRetry = outcome.end === 'failed' && !outcome.isFinal && !outcome.isExhausted
      if (!mayRetry || number === attempts) return outcome
      await sleep(pauseMs)
    }
  }

  /** Returns the outcome of an answer that must not be restarted. */
  async #endWithoutAttempt() {
    const { chat, turn, log } = this
    const answer = await chat.store.readAnswer(turn.id)
    if (answer.end === 'expired') return { end: 'absent' }
    if (['complete', 'stopped'].includes(answer.end)) return { end: answer.end }
    if (answer.attempt === 0) return undefined
    const [journal, snapshot] = await Promise.all([journalOf(chat, turn, answer), Snapshot.take(chat, log)])
    if (answer.end && !snapshot.before(turn)) return { end: 'superseded' }
    const hasLostJournal = journal.isEmpty && log.answers.get(turn.id)?.results > 0
    return journal.forbidsAttempts || hasLostJournal ? { end: 'failed', attempt: answer.attempt } : undefined
  }

  /**
   * Makes one attempt, and returns its outcome.
   *
   * @returns {Promise<{ end: string, attempt?: number, error?: unknown, isFinal?: boolean, isExhausted?: boolean }>}
   */
  async #attempt(terms, onBegin) {
    /** @type {AnswerAttempt | undefined} */
    let attempt
    try {
      if (terms.again === 'restart') await keepStreamed(this.chat, this.turn)
      return await this.#writeStream(terms, (answer) => {
        attempt = new AnswerAttempt(this, answer)
        this.#guards.push(attempt.guard)
        onBegin?.()
        return attempt.write()
      })
    } catch (error) {
      if (isLoss(error)) return { end: error.code }
      if (!this.hasBegun) throw error
      if (!attempt?.failure) await report(error, this.onError)
      const isReachable = error?.code !== 'unreachable' && !terms.signal?.aborted
      return { end: 'failed', error, attempt: attempt?.number, isFinal: isReachable && attempt?.guard.isUnguarded, ...attempt?.failure }
    }
  }

  async #conclude(outcome) {
    const record = await this.#readEnd(outcome)
    await this.#store(record)
    return record
  }

  /** Returns the answer's record. First ends the readers' wait for a retry, if the outcome is a failure. */
  async #readEnd(outcome) {
    if (outcome.end === 'failed') await this.#close(outcome.attempt)
    return readRecord(this.chat, this.turn)
  }

  /** Closes the stream as failed if it is still open at this attempt. Only a writer can, so this takes it once more. */
  async #close(attempt) {
    const state = await this.chat.store.readAnswerState(this.turn.id)
    if (state.end || state.attempt !== attempt) return
    const closing = new Error('no attempt follows')
    try {
      await this.#writeStream({ again: 'continue' }, () => Promise.reject(closing))
    } catch (error) {
      if (error !== closing && !isLoss(error)) throw error
    }
  }

  async #store(record) {
    if (!record.end || record.end === 'expired') return
    await appendRecord(this.chat, await this.chat.store.readLog(), record)
    await saveWithRetries(this.chat)
  }

  #writeStream(terms, write) {
    const { url, access, ttl, isDefaultTtl } = this.chat.store
    return writeStream(answerUrl(url, this.turn.id), { ...access, ttl, isDefaultTtl, create: false, ...terms }, write)
  }

  #reporting(work) {
    return work.catch((error) => report(error, this.onError ?? console.error))
  }
}

/** Returns a record as the app gets it. */
function resultOf({ end, message }) {
  if (end === 'expired') return { end: 'absent', message: undefined }
  return { end: ['complete', 'stopped'].includes(end) ? end : 'failed', message }
}
