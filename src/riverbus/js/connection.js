/**
 * A reader's requests up to their first failure: plain reads to the tail, and then server-sent events or long polls.
 * While its page has more than two readers, it takes part in their batch reads instead (pool.js).
 *
 * A plain read shows whether `fetch` streams. An event stream could not: React Native's `fetch` returns a response
 * only when its body has ended. The protocol's official client is not used, because even its long polls need
 * `ReadableStream` and a complete `URL`.
 */

import { EventDecoder, batchOfPage } from './batches.js'
import { POLL_QUIET_MS, notAStream, readUrl, responseError } from './http.js'
import { abort, isHidden, reasonOf, throwIfAborted, unlessAborted } from './platform.js'
import { poolOf } from './pool.js'
import { SILENT, randomized } from './resume.js'
import { ENDED, StreamError, isResponse, sleep } from './retries.js'

const STALL_MS_MAX = 30000 // for any wait, such as for a token or the pool. `source.silence` notices a silent node sooner
const EMPTY_POLL_MS_MIN = 1000 // a node that drains answers at once, and must not be asked again without a pause
const POLL_PAUSE_MS_MIN = 100 // between plain reads at the tail, without a batch or a connection to borrow
const POLL_PAUSE_MS_MAX = 2000
const BATCH_MISSES_MIN = 2 // in a row, before a reader borrows: a read of its own has worked between, so it is no outage
export const DISPLACED = new Error('other readers need the connection') // no failure: go on at once

export class Connection {
  #source
  #signal
  #pool
  #aborter = new AbortController()
  #timer
  #isAnswered = false
  #awaitsFirstEvent = false
  #hasReadAlone = false // so it knows whether `fetch` streams
  #hasLiveRequest = false
  #pollPauseMs = POLL_PAUSE_MS_MIN
  #leave = () => this.#end(ENDED)
  #displace = () => this.#hasLiveRequest && this.#end(DISPLACED) // stands for this reader in the pool

  /** `source` has `url`, `credential` and `fetch`. Its other fields, such as `mustPoll`, outlast a connection. */
  constructor(source, signal) {
    this.#source = source
    this.#signal = signal
    signal?.addEventListener('abort', this.#leave)
    this.#restartTimer()
  }

  /** Yields the batches behind an offset. Returns after the last one, and otherwise throws. */
  async *read(offset) {
    globalThis.document?.addEventListener?.('visibilitychange', this.#leave)
    try {
      this.#pool = poolOf(this.#source.url)
      this.#pool.join(this.#displace, this.#aborter.signal)
      let position = { offset, isAtTail: false }
      for (;;) {
        for await (const batch of this.#batchesAfter(position)) {
          this.#isAnswered = true
          this.#awaitsFirstEvent = false
          if (batch.messages.length) this.#pollPauseMs = POLL_PAUSE_MS_MIN
          position = batch
          yield batch
          if (batch.isLast) return
        }
      }
    } catch (error) {
      const isExpected = this.#aborter.signal.aborted || error === ENDED || isResponse(error)
      if (isExpected || error instanceof StreamError) throw error
      throw new StreamError('unreadable', `the response could not be read: ${error?.message}`, error)
    } finally {
      this.#leave()
    }
  }

  /** Closes the stream. It does not wait for the pool. */
  async close() {
    try {
      const closing = { 'Stream-Closed': 'true', ...(await this.#authorization()) }
      const { headers } = await this.#request('POST', this.#source.url, closing)
      if (!headers.has('stream-next-offset')) throw notAStream()
    } finally {
      this.#leave()
    }
  }

  /** Yields the batches of one request. */
  async *#batchesAfter(position) {
    // A browser has only six connections to a host. A hidden tab rests until it is shown or needs the stream, at most 30 s.
    if (position.isAtTail && isHidden()) await this.#wait(this.#source.whenNeeded?.() ?? new Promise(() => {}))
    const headers = await this.#authorization()
    if (this.#pool.isCrowded && !this.#source.mustAskAlone) {
      const batch = await this.#readWithOthers(position)
      if (batch) return yield batch
      if (position.isAtTail) await this.#borrowOrPause()
    }
    yield* this.#readAlone(position, headers)
  }

  /** Returns the stream's part of a batch read, or nothing if that can't serve it. */
  async #readWithOthers({ offset, isAtTail }) {
    const { url, credential, fetch } = this.#source
    const read = { url, offset, isAtTail, token: credential.text, fetch }
    this.#source.mustAskAlone = true // unless this works: so a broken `fetch` or a huge message spoils only one request
    const response = await this.#pool.readInBatch(this.#displace, read, this.#aborter.signal)
    this.#source.batchMisses = response ? 0 : this.#source.batchMisses + 1
    if (!response) return undefined
    this.#source.mustAskAlone = false
    if (response.status >= 400) throw responseError(response, response.body)
    return batchOfPage(response, response.body)
  }

  /** Borrows a connection for a live request, or else waits until the next plain read is due. */
  async #borrowOrPause() {
    if (this.#source.batchMisses >= BATCH_MISSES_MIN) this.#pool.maybeLend(this.#displace)
    if (this.#pool.hasLentTo(this.#displace)) return
    await sleep(randomized(this.#pollPauseMs), this.#aborter.signal)
    this.#pollPauseMs = Math.min(2 * this.#pollPauseMs, POLL_PAUSE_MS_MAX)
  }

  /** Yields the batches of a request for this stream alone. */
  async *#readAlone({ offset, cursor, isAtTail }, headers) {
    const release = this.#pool.hasLentTo(this.#displace) ? undefined : await this.#pool.acquire(this.#aborter.signal)
    this.#hasLiveRequest = isAtTail && this.#hasReadAlone && this.#pool.allowsLiveRequest(this.#displace)
    const mustPoll = this.#source.mustPoll || isHidden() // an event stream would hold its connection beyond the need
    const live = this.#hasLiveRequest && (mustPoll ? 'long-poll' : 'sse')
    this.#awaitsFirstEvent = live === 'sse'
    const askedAt = performance.now()
    const url = readUrl(this.#source.url, { offset, live, cursor, keepalive: live && 1 })
    const response = await this.#request('GET', url, headers, live === 'long-poll')
    const hasEvents = live === 'sse' && response.headers.get('content-type')?.startsWith('text/event-stream')
    if (hasEvents) {
      const decoder = new EventDecoder(response)
      for await (const text of this.#textsOf(response)) yield* decoder.decode(text)
      throw ENDED
    }
    let page = ''
    for await (const text of this.#textsOf(response)) page += text
    release?.()
    this.#hasLiveRequest = false
    this.#hasReadAlone = true
    this.#source.mustAskAlone = false
    const batch = batchOfPage(response, page)
    const wasCutShort = live && !batch.messages.length && performance.now() - askedAt < EMPTY_POLL_MS_MIN
    yield batch
    if (wasCutShort) throw ENDED
  }

  /** Returns the headers with the reader's token, which it may have to fetch. */
  async #authorization() {
    throwIfAborted(this.#aborter.signal)
    const headers = await this.#wait(this.#source.credential.headers())
    this.#restartTimer()
    return headers
  }

  /** Returns a successful response. */
  async #request(method, url, headers, isLongPoll = false) {
    const { fetch } = this.#source
    const { signal } = this.#aborter
    throwIfAborted(signal)
    this.#restartTimer()
    const response = await this.#waitForNode(fetch(url, { method, headers, signal }), isLongPoll ? { quietMs: POLL_QUIET_MS } : { isAnswer: true })
    if (!response.ok) throw responseError(response, await this.#wait(response.text()))
    return response
  }

  /** Yields a body's text as it arrives. If that is not possible, yields it whole, and chooses long polls. */
  async *#textsOf(response) {
    const canStream = globalThis.TextDecoder && response.body?.getReader
    if (!canStream) {
      this.#source.mustPoll = true
      yield await this.#wait(response.text())
      return
    }
    const body = response.body.getReader()
    const decoder = new TextDecoder()
    for (;;) {
      const { done, value } = await this.#waitForNode(body.read())
      if (done) return
      this.#restartTimer()
      yield decoder.decode(value, { stream: true })
    }
  }

  /** Waits for the network or the backend, unless the connection ends first. Only what fails here may work later. */
  async #wait(promise) {
    try {
      return await unlessAborted(promise, this.#aborter.signal)
    } catch (error) {
      this.#end(error)
      throw error
    }
  }

  /** As `#wait`, but also ends the connection if the node is silent. The options are those of `SilenceDetector`. */
  #waitForNode(promise, options) {
    const watched = this.#source.silence.watch(unlessAborted(promise, this.#aborter.signal), options)
    return this.#wait(
      watched.catch((error) => {
        if (error === SILENT) this.#onSilence(error)
        else if (!this.#aborter.signal.aborted) this.#source.silence.onLost()
        throw this.#aborter.signal.aborted ? reasonOf(this.#aborter.signal) : error
      })
    )
  }

  #restartTimer() {
    clearTimeout(this.#timer)
    if (this.#aborter.signal.aborted) return
    const problem = `no response came within ${STALL_MS_MAX / 1000} s: check the URL and the network`
    this.#timer = setTimeout(() => this.#onSilence(new Error(problem)), STALL_MS_MAX)
  }

  /** Ends the connection. After a batch, silence is no failure: the loop may be slow, or the tab hidden. */
  #onSilence(error) {
    if (this.#awaitsFirstEvent) this.#source.mustPoll = true // a node sends one at once, so something buffers them
    this.#end(this.#isAnswered ? ENDED : error)
  }

  #end(reason) {
    clearTimeout(this.#timer)
    this.#signal?.removeEventListener('abort', this.#leave)
    globalThis.document?.removeEventListener?.('visibilitychange', this.#leave)
    abort(this.#aborter, reason)
  }
}
