/**
 * Reads a stream to its end. streams.d.ts describes the interface.
 *
 * It has one `Connection` at a time. Only a batch that says that the stream is closed ends a read. Anything else leads
 * to another connection from the last batch's offset, or to an error.
 */

import { checkFunction, checkNoOthers, checkRetryMs, quoted } from './arguments.js'
import { Connection, DISPLACED } from './connection.js'
import { addressOf, checkedFetch } from './http.js'
import { ASYNC_ITERATOR, throwIfAborted } from './platform.js'
import { SilenceDetector } from './resume.js'
import { Credential, RETRY_MS_DEFAULT, Retries, StreamError, isResponse } from './retries.js'

export { StreamError }

const EVENT_ID = /^[0-9a-f]{16}(_[0-9a-f]+){1,2}(\.end)?$/
const FAILURES = {
  failed: 'its writer reports "failed"',
  cancelled: 'its writer reports "cancelled"',
  abandoned: 'its writer has abandoned it',
}

export function readStream(url, options = {}) {
  const { token, fetch, signal, retryMs = RETRY_MS_DEFAULT, onRetry, onRestart, last, from, since, ...others } = options
  checkNoOthers(others)
  checkRetryMs(retryMs)
  if (onRestart !== undefined) checkFunction('onRestart', onRestart)
  if (onRetry != null) checkFunction('onRetry', onRetry)
  const notes = { mustPoll: false, mustAskAlone: false, batchMisses: 0, silence: new SilenceDetector() }
  const source = { url: addressOf(url), credential: new Credential(token), fetch: checkedFetch(fetch), ...notes }
  return new StreamReader(source, offsetOf(last, from, since), { signal, retryMs, onRetry, onRestart })
}

function offsetOf(last, from, since) {
  const given = [last, from, since].filter((start) => start !== undefined)
  if (given.length === 0) return '-1'
  if (given.length > 1) throw new TypeError(`only one of last, from and since must be given, got ${given.length} of them`)
  if (last !== undefined) {
    if (Number.isSafeInteger(last) && last >= 0) return last ? `last:${last}` : 'now'
    throw new RangeError(`last must be a whole number from 0, got ${quoted(last)}`)
  }
  if (EVENT_ID.test(since)) return since.replace('.end', '')
  const [id] = given
  if (/^\d+-\d+$/.test(id)) return from ? `from:${id}` : id
  const option = from === undefined ? 'since' : 'from'
  throw new TypeError(`${option} must be a message's id, such as "1700000000000-0", got ${quoted(id)}`)
}

class StreamReader {
  attempt
  end
  #source
  #options
  #offset // behind the last batch
  #unread = [] // the rest of that batch, the next message last
  #isClosed = false
  #isReading = false

  constructor(source, offset, options) {
    this.#source = source
    this.#offset = offset
    this.#options = options
  }

  async *[ASYNC_ITERATOR]() {
    if (this.#isReading) throw new TypeError('another loop is using this reader: call readStream once for each loop')
    this.#isReading = true
    try {
      yield* this.#takeUnread()
      for await (const batch of this.#batches()) {
        this.#offset = batch.offset
        this.#isClosed = batch.isLast
        this.attempt = batch.attempt
        this.end = batch.end
        this.#unread = batch.messages.reverse()
        this.#options.onBatch?.()
        yield* this.#takeUnread()
      }
      this.#throwIfFailure(this.end) // a reader that began at the tail has not seen the last message
    } finally {
      this.#isReading = false
    }
  }

  /** Whether the last batch has more messages. It is not public. */
  get hasUnread() {
    return this.#unread.length > 0
  }

  /**
   * Returns the reader, whose next loop has another token, signal and handlers. It is not public.
   *
   * `whenNeeded` returns a promise that ends the rest of a hidden tab's reader.
   */
  readWith({ token, signal, onBatch, onRetry, onRestart, whenNeeded }) {
    this.#source.whenNeeded = whenNeeded
    this.#source.credential = new Credential(token)
    Object.assign(this.#options, { signal, onBatch, onRetry, onRestart })
    return this
  }

  async stop() {
    const options = { ...this.#options, signal: undefined } // a user may stop and leave
    const retries = new Retries(this.#source.credential, options)
    for (;;) {
      try {
        return await new Connection(this.#source).close()
      } catch (error) {
        await retries.after(error)
      }
    }
  }

  *#takeUnread() {
    while (this.#unread.length) {
      throwIfAborted(this.#options.signal)
      this.#throwIfFailure(endMarkedBy(this.#unread.at(-1)))
      yield this.#unread.pop()
    }
  }

  #throwIfFailure(end) {
    if (!Object.hasOwn(FAILURES, end)) return
    this.end = end
    throw new StreamError(end, `the stream is incomplete: ${FAILURES[end]}`)
  }

  async *#batches() {
    const { signal } = this.#options
    const retries = new Retries(this.#source.credential, this.#options)
    let awaitsWriter = false
    while (!this.#isClosed) {
      throwIfAborted(signal)
      try {
        for await (const batch of new Connection(this.#source, signal).read(this.#offset)) {
          retries.onBatch(batch)
          if (this.#offset === '-1') awaitsWriter = !batch.attempt && !batch.messages.length
          const hasMessages = batch.messages.length > 0 // the loop takes them out
          yield batch
          if (awaitsWriter && hasMessages) {
            awaitsWriter = false
            break // only a new response names the attempt that has begun
          }
        }
      } catch (error) {
        if (this.#mayRestartAfter(error)) await this.#restart(Number(error.headers['stream-attempt']))
        else if (error !== DISPLACED) await retries.after(error)
      }
    }
  }

  #mayRestartAfter(error) {
    const isGone = isResponse(error) && error.status === 410
    const isReplaced = isGone && Number(error.headers['stream-attempt']) > (this.attempt ?? 1)
    return isReplaced && this.#options.onRestart !== undefined
  }

  async #restart(attempt) {
    await this.#options.onRestart(attempt)
    this.attempt = attempt
    this.#offset = '-1'
  }
}

/** Returns the end that a message reports, if it has nothing but `streamError`. */
function endMarkedBy(message) {
  const isMarker = typeof message?.streamError === 'string' && Object.keys(message).length === 1
  return isMarker ? message.streamError : undefined
}
