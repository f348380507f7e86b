/**
 * A reader's requests up to their first failure: plain reads to the tail, and then server-sent events or long polls.
 *
 * A plain read shows whether `fetch` streams. An event stream could not: React Native's `fetch` returns a response
 * only when its body has ended. The protocol's official client is not used, because even its long polls need
 * `ReadableStream` and a complete `URL`.
 */

import { EventDecoder, batchOfPage } from './batches.js'
import { notAStream, readUrl, responseError } from './http.js'
import { abort, throwIfAborted, unlessAborted } from './platform.js'
import { ENDED, StreamError, isResponse } from './retries.js'

const SILENCE_MS_MAX = 30000 // a node sends a comment every 10 s, and a request may wait 20 s for a leader or a message
const EMPTY_POLL_MS_MIN = 1000 // a node that drains answers at once, and must not be asked again without a pause

export class Connection {
  #source
  #signal
  #aborter = new AbortController()
  #timer
  #isAnswered = false
  #awaitsFirstEvent = false
  #leave = () => this.#end(ENDED)

  /** `source` has `url`, `credential` and `fetch`. Its `mustPoll` tells later connections what this one has learned. */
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
      let position = { offset, isAtTail: false }
      for (;;) {
        for await (const batch of this.#batchesAfter(position)) {
          this.#isAnswered = true
          this.#awaitsFirstEvent = false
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

  /** Closes the stream. */
  async close() {
    try {
      const { headers } = await this.#request('POST', this.#source.url, { 'Stream-Closed': 'true' })
      if (!headers.has('stream-next-offset')) throw notAStream()
    } finally {
      this.#leave()
    }
  }

  /** Yields the batches of one request. */
  async *#batchesAfter({ offset, cursor, isAtTail }) {
    // A browser has only six connections to a host. A hidden tab waits until it is shown, or the silence is too long.
    if (isAtTail && globalThis.document?.hidden) await this.#wait(new Promise(() => {}))
    const live = isAtTail && (this.#source.mustPoll ? 'long-poll' : 'sse')
    this.#awaitsFirstEvent = live === 'sse'
    const askedAt = performance.now()
    const response = await this.#request('GET', readUrl(this.#source.url, { offset, live, cursor }))
    const hasEvents = live === 'sse' && response.headers.get('content-type')?.startsWith('text/event-stream')
    if (hasEvents) {
      const decoder = new EventDecoder(response)
      for await (const text of this.#textsOf(response)) yield* decoder.decode(text)
      throw ENDED
    }
    let page = ''
    for await (const text of this.#textsOf(response)) page += text
    const batch = batchOfPage(response, page)
    const wasCutShort = live && !batch.messages.length && performance.now() - askedAt < EMPTY_POLL_MS_MIN
    yield batch
    if (wasCutShort) throw ENDED
  }

  /** Returns a successful response. */
  async #request(method, url, moreHeaders) {
    const { credential, fetch } = this.#source
    const { signal } = this.#aborter
    throwIfAborted(signal)
    const headers = { ...moreHeaders, ...(await this.#wait(credential.headers())) }
    this.#restartTimer()
    const response = await this.#wait(fetch(url, { method, headers, signal }))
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
      const { done, value } = await this.#wait(body.read())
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

  #restartTimer() {
    clearTimeout(this.#timer)
    if (!this.#aborter.signal.aborted) this.#timer = setTimeout(() => this.#onSilence(), SILENCE_MS_MAX)
  }

  /** Ends the connection. After a batch, silence is no failure: the loop may be slow, or the tab hidden. */
  #onSilence() {
    if (this.#awaitsFirstEvent) this.#source.mustPoll = true // a node sends one at once, so something buffers them
    this.#end(this.#isAnswered ? ENDED : new Error(`no response came within ${SILENCE_MS_MAX / 1000} s`))
  }

  #end(reason) {
    clearTimeout(this.#timer)
    this.#signal?.removeEventListener('abort', this.#leave)
    globalThis.document?.removeEventListener?.('visibilitychange', this.#leave)
    abort(this.#aborter, reason)
  }
}
