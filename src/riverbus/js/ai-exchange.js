/**
 * One turn in a page: its question, and its answer as it is read.
 *
 * Each attempt has a `Draft` of its own, so that no message and no stream of chunks has parts of two.
 * The answer's entry in the log overrides all that was read.
 */

import { baseOf, joinDeltas, statesOf } from './ai-messages.js'
import { answerUrl, readMessage } from './conversation.js'
import { isRefusal } from './http.js'
import { StreamError } from './retries.js'
import { readStream } from './streams.js'

const FAILURES = {
  failed: 'the backend could not finish this answer',
  cancelled: 'the backend has cancelled this answer',
  abandoned: 'the backend went away before it finished this answer',
}

export class Exchange {
  message // the answer so far
  entry // of the type `answer`
  end
  error
  finished // resolves when the reading has ended
  isRecorded = false
  isCutOff = false // the reading has failed, and not the answer
  isOwn = false // this page has asked, so its chat needs each chunk, also in a hidden tab
  draft = new Draft()
  #onChange
  #onProgress
  #awaitEntry
  #aborter = new AbortController()
  #caughtUp
  #building
  #startId

  /** `onProgress` is for a longer message, and `onChange` for all else. */
  constructor(turn, { onChange, onProgress, awaitEntry }) {
    this.turn = turn
    this.#onChange = onChange
    this.#onProgress = onProgress
    this.#awaitEntry = awaitEntry
  }

  get isRunning() {
    return !this.end && !this.error
  }

  /** Whether version 0.6 stored the turn. Its id then decides the answer's id, and its calls may have run without a claim. */
  get isOld() {
    return this.turn.after === undefined
  }

  get messageId() {
    return this.entry?.message.id ?? this.base.id
  }

  /** The message to which the chunks add. */
  get base() {
    return baseOf({ ...this.turn, messageId: this.#startId ?? this.turn.messageId })
  }

  /** Takes the turn as the log has it, and its answer's newest entry if there is one. */
  record(turn, entry) {
    if (!this.isRecorded) {
      this.isRecorded = true
      this.turn = turn
      this.error = undefined // its request may have failed after the backend had recorded it
    }
    if (!entry) return
    const isKnown = entry.attempt === this.entry?.attempt && entry.end === this.entry?.end
    this.entry = entry
    if (isKnown) return
    this.end = entry.end
    this.error = failureOf(entry.end, entry.error)
    this.isCutOff = false
    if (!this.isOwn) this.close()
  }

  /** Begins to read the answer, unless it has. Resolves when that has ended, or is known to be open. */
  read(conversation, access) {
    this.#caughtUp ??= new Promise((resolve) => {
      this.finished = this.#read(conversation, access, resolve).then(resolve)
    })
    return this.#caughtUp
  }

  close() {
    this.#aborter.abort()
    this.draft.finish('left')
  }

  async #read(conversation, access, onOpen) {
    let result
    try {
      result = { end: await this.#readChunks(conversation, access, onOpen) }
    } catch (error) {
      result = this.#resultOf(error)
    }
    this.draft.finish(result.end ?? 'left')
    await this.#building
    if (result.end === 'failed') await this.#awaitEntry(this) // which may have the app's text for the error
    if (!this.entry) Object.assign(this, result)
    this.#onChange()
  }

  /** Returns the answer's end. */
  async #readChunks(conversation, access, onOpen) {
    const { signal } = this.#aborter
    if (this.turn.question.role === 'assistant') {
      this.turn = { ...this.turn, question: await readMessage(conversation, this.turn.question, access, signal) }
    }
    /** @type {any} streams.d.ts has only the public members */
    const reader = readStream(answerUrl(conversation, this.turn.id), access)
    const onBatch = () => reader.end || onOpen()
    const onRestart = () => this.#restart()
    const whenNeeded = this.isOwn ? () => Promise.resolve() : undefined
    for await (const chunk of reader.readWith({ ...access, signal, onBatch, onRestart, whenNeeded })) {
      if (!this.draft.chunks.length) this.#begin(chunk)
      this.draft.chunks.push(chunk?.type === 'start' ? { ...chunk, messageId: this.base.id } : chunk)
      if (!reader.hasUnread) this.draft.release() // so the deltas of a batch are joined
    }
    return reader.end ?? 'complete'
  }

  #begin(chunk) {
    if (chunk?.type !== 'start') this.draft.chunks.push({ type: 'start', messageId: this.base.id })
    else if (!this.isOld) this.#startId = chunk.messageId
    this.#building = this.#build(this.draft)
    this.#onChange()
  }

  #resultOf(error) {
    if (this.#aborter.signal.aborted) return {}
    if (isRefusal(error, 'stream_not_found')) return { end: 'expired' }
    const failure = failureOf(error.code, undefined, error)
    return failure ? { end: error.code, error: failure } : { error, isCutOff: true }
  }

  #restart() {
    if (!this.draft.chunks.length) return
    this.draft.finish('restarted')
    this.draft = new Draft()
    this.message = undefined
    if (!this.entry) this.error = undefined
    this.#onChange()
  }

  async #build(draft) {
    try {
      for await (const message of statesOf(this.base, streamOf(draft.read()))) {
        if (draft !== this.draft) return
        this.message = message
        this.#onProgress()
      }
    } catch (error) {
      if (draft === this.draft && !this.entry) this.error = error
      this.#onChange()
    }
  }
}

/** The chunks of one attempt, for any number of readers. */
class Draft {
  chunks = []
  outcome // the answer's end, or 'restarted' or 'left'
  #released = 0 // chunks
  #waiting = []

  get isIncomplete() {
    return this.outcome !== undefined && this.outcome !== 'complete'
  }

  /** Lets the readers have the chunks so far. */
  release() {
    this.#released = this.chunks.length
    for (const wake of this.#waiting.splice(0)) wake()
  }

  finish(outcome) {
    this.outcome ??= outcome
    this.release()
  }

  /** Yields all chunks, and returns when there is an outcome. */
  async *read() {
    let sent = 0
    for (;;) {
      while (sent === this.#released && !this.outcome) await new Promise((wake) => this.#waiting.push(wake))
      const isDiscarded = ['restarted', 'left'].includes(this.outcome)
      if (sent === this.#released || isDiscarded) return
      const unsent = joinDeltas(this.chunks.slice(sent, this.#released))
      sent = this.#released
      for (const chunk of unsent) yield { ...chunk } // the SDK changes data chunks
    }
  }
}

/** Returns a stream that takes a generator's values only as they are read. Not every browser has `ReadableStream.from`. */
export function streamOf(generator) {
  const pull = async (controller) => {
    const { done, value } = await generator.next()
    if (done) controller.close()
    else controller.enqueue(value)
  }
  const cancel = () => void generator.return() // which would wait for the next value
  return new ReadableStream({ pull, cancel }, { highWaterMark: 0 })
}

/** Returns the error for an end, if that is a failure. */
function failureOf(end, text, cause) {
  return Object.hasOwn(FAILURES, end) ? new StreamError(end, text ?? FAILURES[end], cause) : undefined
}
