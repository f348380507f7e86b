/**
 * Posts a page's turns, one after the other. A question stands behind the history until the log has it.
 *
 * A turn is composed only when it is posted, since the history may load or grow while it waits.
 */

import { deletedError } from './ai-backend.js'
import { hasOutput } from './ai-tool-parts.js'
import { isStub } from './conversation.js'
import { abortError, randomId, throwIfAborted } from './platform.js'
import { StreamError } from './retries.js'

const RIVAL_WAIT_MS = 1000 // for the log to show why the backend has refused a turn
const RECORD_WAIT_MS = 30000

export class Sender {
  #follower
  #responses
  #asks = [] // each has `exchange`, `question`, `dropped`, `request`, and the promise `posted`

  constructor(follower, responses) {
    this.#follower = follower
    this.#responses = responses
  }

  /** This page's turns that the log lacks. One that has failed gives way to a later turn, unless it is just a question. */
  get pending() {
    const isOutdated = (ask) => ask.exchange.error && !ask.onlyAdds && ask.failedAt !== this.#follower.log.turns.size
    return this.#asks.filter((ask) => !ask.exchange.isRecorded && !isOutdated(ask))
  }

  get isSending() {
    return this.pending.some(({ exchange }) => exchange.isRunning)
  }

  /** The last turn, if it has failed and may be sent again. */
  get unsent() {
    const last = this.pending.at(-1)
    return last?.exchange.error && !last.isStale ? last : undefined
  }

  /** Returns the history with the pending questions. */
  addTo(history) {
    const shown = this.pending.filter(({ question, isStale }) => question.role === 'user' && !isStale)
    return shown.reduce((messages, ask) => [...split(messages, ask).kept, ask.question], history)
  }

  /**
   * Posts a turn, and returns its exchange once the log has it. Throws an AbortError if another device was first.
   *
   * `dropped` has the ids of the messages that the chat has taken from its end.
   */
  async ask({ question, dropped = [], resumes = undefined, skipsAnswer = undefined, request }) {
    const droppedBefore = this.unsent?.question.id === question.id ? this.unsent.dropped : []
    for (const undelivered of this.#undeliveredBefore(question, dropped)) {
      this.#enqueue({ question: undelivered, dropped: [], skipsAnswer: true, request })
    }
    const { exchange, posted } = this.#enqueue({ question, dropped: [...droppedBefore, ...dropped], resumes, skipsAnswer, request })
    this.#follower.notify()
    await posted
    this.#follower.read(exchange)
    return exchange
  }

  /** Stops the running answers, and those of pending turns once they are posted. */
  async stop() {
    const follower = this.#follower
    const running = follower.view.exchanges.filter((each) => each.isRunning).map((each) => follower.stop(each))
    const pending = this.pending.map(({ posted, exchange }) => posted.then(() => follower.stop(exchange), () => {}))
    await Promise.all([...running, ...pending])
  }

  /** Returns the questions that have not reached the backend, and that stay before a new one. One answer is for them all. */
  #undeliveredBefore(question, dropped) {
    if (question.role !== 'user' || !this.#follower.backend.opening) return []
    const undelivered = this.pending.filter(({ onlyAdds, exchange }) => onlyAdds && exchange.error.code === 'unreachable')
    return undelivered.map((ask) => ask.question).filter(({ id }) => id !== question.id && !dropped.includes(id))
  }

  #enqueue(fields) {
    const { question } = fields
    const exchange = this.#follower.exchangeOf({ id: randomId(), question })
    exchange.isOwn = true
    const writer = this.#follower.view.writerOf(question.id)
    const ask = { ...fields, exchange, writer, isEarly: writer?.isRunning }
    ask.posted = this.#post(ask, this.#asks.at(-1))
    this.#asks = [...this.pending.filter((each) => each.exchange.isRunning), ask]
    return ask
  }

  async #post(ask, previous) {
    const follower = this.#follower
    await Promise.allSettled([previous?.posted])
    try {
      const wouldOvertake = previous?.skipsAnswer && previous.exchange.error?.code === 'unreachable'
      if (wouldOvertake) throw previous.exchange.error
      await follower.until(() => (follower.error ? !follower.isLoading : this.#canCompose(ask)))
      if (follower.error) throw follower.error
      await this.#send(ask)
    } catch (error) {
      await this.#afterFailure(ask, error)
    }
  }

  /** A user may approve a call before its answer has ended, or regenerate before a large question has arrived. */
  #canCompose({ question }) {
    const { isLoading, view } = this.#follower
    const isBeingFetched = view.messages.some((message) => message.id === question.id && isStub(message))
    const isBeingWritten = view.exchanges.some((each) => each.messageId === question.id && each.isRunning)
    return !isLoading && !isBeingFetched && !isBeingWritten
  }

  async #send(ask) {
    const follower = this.#follower
    const { backend } = follower
    if (backend.isDeleted || !follower.window.offset) throwIfAborted(follower.signal)
    const { turn, messages } = this.#compose(ask)
    await backend.send(turn, messages, ask.request)
    const isRecorded = () => ask.exchange.isRecorded
    while (!(await follower.until(() => isRecorded() || follower.error, RECORD_WAIT_MS))) {
      throwIfAborted(follower.signal)
      if (!follower.isReconnecting) throw new StreamError('absent', 'the backend must record the turn with ask, and has not')
    }
    if (!isRecorded()) throw follower.error
  }

  /** Returns the turn, and the messages up to it. */
  #compose(ask) {
    const { backend, view, window } = this.#follower
    const question = this.#latestQuestion(ask)
    const { kept, gone } = split(view.messages.filter(({ parts }) => parts.length), ask)
    const said = kept.map((message) => this.#responses.addTo(message))
    const index = kept.findIndex(({ id }) => id === question.id)
    const messages = index < 0 && question.parts.length ? [...said, question] : said
    const firstQuestionGone = gone.find(({ id, role }) => role === 'user' && window.turns.some((each) => each.question.id === id))
    const replaces = window.turns.findLast((each) => each.question.id === firstQuestionGone?.id)?.id
    const after = (index < 0 ? kept.at(-1) : kept[index - 1])?.id ?? null
    const { resumes, skipsAnswer } = ask
    const turn = { id: ask.exchange.turn.id, question, replaces, after, drops: gone[0]?.id, epoch: backend.opening.epoch, resumes, skipsAnswer }
    const answered = said.filter((message, at) => message !== kept[at] && message.parts.some(hasOutput))
    if (resumes) turn.continues = ask.writer?.turn.id
    if (view.earlier.length) turn.earlier = view.earlier
    if (answered.length && question.role === 'user') turn.answered = answered
    return { turn, messages }
  }

  /** Returns the question to post. An assistant's is the history's version, with this page's responses. */
  #latestQuestion(ask) {
    const { question } = ask
    const { view } = this.#follower
    const known = view.messages.find(({ id }) => id === question.id) ?? question
    if (question.role === 'user') return isStub(question) ? known : question
    const latest = this.#responses.addTo(known)
    const isBehind = !ask.writer && known.parts.length > question.parts.length // it was sent before the history had loaded
    const isOvertaken = isBehind || ask.isEarly || this.#hasRival(ask)
    if (isOvertaken && latest === known) throw abortError('another device has continued this answer')
    ask.writer = view.writerOf(question.id)
    return latest
  }

  #hasRival({ question, writer }) {
    return writer !== undefined && this.#follower.view.writerOf(question.id) !== writer
  }

  /** Throws what the chat shall see, unless the turn has been recorded all the same. */
  async #afterFailure(ask, error) {
    const follower = this.#follower
    const isAbort = error.name === 'AbortError'
    if (error.status === 410) await follower.checkEpoch().catch(() => {})
    const mayHaveRival = !isAbort && (ask.question.role === 'assistant' || error.status === 409)
    if (mayHaveRival) await follower.until(() => this.#hasRival(ask), RIVAL_WAIT_MS)
    if (ask.exchange.isRecorded) return
    const isWithdrawn = isAbort || follower.backend.isDeleted || this.#hasRival(ask)
    if (isWithdrawn) this.#asks = this.#asks.filter((other) => other !== ask)
    else this.#markFailed(ask, error)
    follower.notify()
    if (follower.backend.isDeleted) throw deletedError()
    throw isWithdrawn ? abortError('the turn is no longer needed') : error
  }

  #markFailed(ask, error) {
    const { backend, log, signal, view } = this.#follower
    ask.exchange.error = error
    ask.isStale = error.status === 409
    ask.onlyAdds = ask.question.role === 'user' && !ask.isStale && !split(view.messages, ask).gone.length
    ask.failedAt = log.turns.size
    if (ask.isStale) backend.reopen(signal).catch(() => {}) // the page shows an error already
  }
}

/** Splits a history at the first message that a turn drops. */
function split(history, { question, dropped }) {
  const ids = new Set(question.role === 'user' ? [question.id, ...dropped] : dropped)
  const first = history.findIndex(({ id }) => ids.has(id))
  return first < 0 ? { kept: history, gone: [] } : { kept: history.slice(0, first), gone: history.slice(first) }
}
