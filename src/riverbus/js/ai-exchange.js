/**
 * One turn in a page: its question, and its answer as it is read.
 *
 * Each attempt has a `Draft` of its own, so that no message and no stream of chunks has parts of two.
 */

import { baseOf, joinDeltas, statesOf, withMessageId } from './ai-messages.js'
import { abortError } from './platform.js'
import { StreamError } from './retries.js'
import { readStream } from './streams.js'

const FAILURES = {
  failed: 'the backend could not finish this answer',
  cancelled: 'the backend has cancelled this answer',
  abandoned: 'the backend went away before it finished this answer',
}

export class Exchange {
  message // the answer so far
  end
  error
  isCutOff = false // the reading has failed, and not the answer
  draft = new Draft()
  #onChange
  #aborter = new AbortController()
  #caughtUp
  #building

  constructor(turn, onChange) {
    this.turn = turn
    this.question = turn.question
    this.messageId = baseOf(turn).id
    this.#onChange = onChange
  }

  get isRunning() {
    return !this.end && !this.error
  }

  /** Begins to read the answer, unless it has. Resolves when that has ended, or is known to be open. */
  read(url, options) {
    this.#caughtUp ??= new Promise((resolve) => this.#read(url, options, resolve).then(resolve))
    return this.#caughtUp
  }

  close() {
    this.#aborter.abort()
    this.draft.finish('left')
  }

  /** Returns the present attempt's chunks as a stream, which fails unless that attempt completes. */
  streamForChat(onIncomplete) {
    return this.draft.stream(this.turn, (outcome) => {
      if (outcome === 'complete') return
      onIncomplete(outcome)
      throw this.error ?? abortError(`the answer was ${outcome}`)
    })
  }

  async #read(url, options, onOpen) {
    this.error = undefined // its request may have failed after the backend had recorded it
    this.#building = this.#build(this.draft)
    let end
    try {
      const reader = readStream(url, options)
      const onBatch = () => reader.end || onOpen()
      const onRestart = () => this.#restart()
      // @ts-expect-error: streams.d.ts has only the public methods
      for await (const chunk of reader.readWith({ ...options, signal: this.#aborter.signal, onBatch, onRestart })) {
        this.draft.chunks.push(chunk)
        if (!reader.end) this.draft.wakeReaders() // a finished answer is built in one go
      }
      end = reader.end ?? 'complete'
    } catch (error) {
      end = this.#endAfter(error)
    }
    this.draft.finish(end ?? 'left')
    await this.#building
    this.message ??= baseOf(this.turn)
    this.end = end
    this.#onChange()
  }

  #endAfter(error) {
    if (this.#aborter.signal.aborted) return undefined
    if (error.status === 404) return 'expired'
    const isFailure = Object.hasOwn(FAILURES, error.code)
    this.isCutOff = !isFailure
    this.error = isFailure ? new StreamError(error.code, FAILURES[error.code], error) : error
    return isFailure ? error.code : undefined
  }

  #restart() {
    if (!this.draft.chunks.length) return
    this.draft.finish('restarted')
    this.draft = new Draft()
    this.message = undefined
    this.error = undefined
    this.#building = this.#build(this.draft)
    this.#onChange()
  }

  async #build(draft) {
    try {
      for await (const message of statesOf(this.turn, draft.stream(this.turn))) {
        if (draft !== this.draft) return
        this.message = message
        this.#onChange()
      }
    } catch (error) {
      if (draft === this.draft) this.error = error
      this.#onChange()
    }
  }
}

/** The chunks of one attempt, for any number of readers. */
class Draft {
  chunks = []
  #outcome
  #waiting = []

  wakeReaders() {
    for (const wake of this.#waiting.splice(0)) wake()
  }

  finish(outcome) {
    this.#outcome ??= outcome
    this.wakeReaders()
  }

  /** Returns a stream of all chunks. `onEnd` gets the outcome after the last, and may throw to fail the stream. */
  stream(turn, onEnd) {
    let sent = 0
    const pull = async (controller) => {
      while (sent === this.chunks.length && !this.#outcome) await new Promise((wake) => this.#waiting.push(wake))
      const isDiscarded = ['restarted', 'left'].includes(this.#outcome)
      if (sent === this.chunks.length || isDiscarded) {
        onEnd?.(this.#outcome)
        return controller.close()
      }
      const unsent = joinDeltas(this.chunks.slice(sent))
      if (sent === 0 && unsent[0].type !== 'start') unsent.unshift({ type: 'start' })
      for (const chunk of unsent) controller.enqueue({ ...withMessageId(chunk, turn) }) // the SDK changes data chunks
      sent = this.chunks.length
    }
    return new ReadableStream({ pull })
  }
}
