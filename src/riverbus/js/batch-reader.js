/**
 * Sends the reads of several streams as one request, one request at a time (docs/reference/http-streams.md).
 *
 * It keeps no offsets and no messages: a reader asks again when its loop wants more, so a slow one delays nobody.
 * It never fails a read. If the request fails, each reader makes its own, and so gets its own error.
 */

import { POLL_QUIET_MS, partsOf } from './http.js'
import { briefPause, throwIfAborted, unlessAborted } from './platform.js'
import { SILENT, SilenceDetector } from './resume.js'
import { isTemporary, sleep } from './retries.js'

const READS_MAX = 100 // a node's limit
const POLL_INTERVAL_MS = 40 // a writer sends its messages as often
const EMPTY_POLL_INTERVAL_MS = 1000 // a node that drains answers at once
const UNSUPPORTED_MS = 60000 // then the proxy may have been reconfigured
// A reader's own request may fare otherwise: its `fetch` may add a credential, it gets any content type, and it waits
// for an identity provider's keys.
const ASK_ALONE = [401, 403, 406, 503]

export class BatchReader {
  #appUrl
  #pool
  #isLive
  #waiting = new Set() // reads without a response, the oldest first
  #request // the one under way: `{ reads, aborter, isAnswered }`
  #isRunning = false
  #unsupportedUntil = -Infinity
  #silence = new SilenceDetector()
  #wasSilent = false // the next request is then a plain read, which shows sooner whether its node answers

  constructor(appUrl, pool, { isLive }) {
    this.#appUrl = appUrl
    this.#pool = pool
    this.#isLive = isLive
  }

  get isFull() {
    return this.#isLive && this.#waiting.size >= READS_MAX
  }

  /** Returns a read's `{ status, headers, body }`, or nothing if no batch can serve it. */
  async read({ url, offset, token, fetch }, signal) {
    throwIfAborted(signal)
    const { name, urlToken } = partsOf(url)
    if (!name || this.isFull || performance.now() < this.#unsupportedUntil) return undefined
    const read = { name, offset, token: token ?? urlToken, fetch }
    const response = new Promise((resolve) => (read.resolve = resolve))
    this.#waiting.add(read)
    const waitsForOthers = this.#isLive && this.#request?.isAnswered === false
    if (waitsForOthers) this.#request.aborter.abort()
    if (!this.#isRunning) this.#run()
    try {
      return await unlessAborted(response, signal)
    } finally {
      this.#waiting.delete(read)
      const isWanted = this.#request?.reads.some((other) => this.#waiting.has(other))
      if (!isWanted) this.#request?.aborter.abort()
    }
  }

  /** Makes requests while reads wait. Each pause, however short, lets more readers join the next one. */
  async #run() {
    this.#isRunning = true
    await briefPause()
    while (this.#waiting.size) {
      const askedAt = performance.now()
      const results = await this.#serveWaiting()
      const isEmpty = results?.every((result) => result?.status === 204 && !('stream-closed' in result.headers))
      const intervalMs = isEmpty ? EMPTY_POLL_INTERVAL_MS : POLL_INTERVAL_MS
      const pauseMs = this.#isLive ? Math.max(askedAt + intervalMs - performance.now(), 0) : 0
      await (pauseMs > POLL_INTERVAL_MS ? sleep(pauseMs) : briefPause(pauseMs))
    }
    this.#isRunning = false
  }

  /** Makes one request, and settles the reads that it has a result for. Returns the results, unless it has failed. */
  async #serveWaiting() {
    const reads = [...this.#waiting].slice(0, READS_MAX)
    const aborter = new AbortController()
    this.#request = { reads, aborter, isAnswered: false }
    let release
    try {
      release = await this.#pool.acquire(aborter.signal, { isUrgent: this.#isLive })
      const results = await unlessAborted(this.#fetchResults(this.#request), aborter.signal)
      results.forEach((result, index) => result && this.#settle(reads[index], responseOf(result)))
      return results
    } catch (error) {
      this.#wasSilent = error === SILENT
      if (this.#wasSilent) aborter.abort() // the reads stay for the next request
      if (aborter.signal.aborted) return undefined
      this.#silence.onLost()
      reads.forEach((read) => this.#settle(read, undefined))
      return undefined
    } finally {
      this.#request = undefined
      release?.()
    }
  }

  /** Returns a result or null for each read. The body is sent as plain text, which needs no CORS preflight. */
  async #fetchResults(request) {
    const { reads, aborter } = request
    const [{ fetch }] = reads
    const headers = { 'Content-Type': 'text/plain' }
    const { signal } = aborter
    const isLongPoll = this.#isLive && !this.#wasSilent
    const url = isLongPoll ? `${this.#appUrl}?live=long-poll&keepalive=1` : this.#appUrl
    const responding = unlessAborted(fetch(url, { method: 'POST', headers, body: bodyOf(reads), signal }), signal)
    const response = await this.#silence.watch(responding, isLongPoll ? { quietMs: POLL_QUIET_MS } : { isAnswer: true })
    this.#wasSilent = false
    request.isAnswered = true
    const text = await response.text()
    const { results } = response.ok ? JSON.parse(text) : {}
    if (results?.length === reads.length) return results
    if (!isTemporary(response.status)) this.#unsupportedUntil = performance.now() + UNSUPPORTED_MS
    throw new Error(`a read of several streams at once got status ${response.status} and no results: check the bus and its proxy`)
  }

  #settle(read, response) {
    this.#waiting.delete(read)
    read.resolve(response)
  }
}

function bodyOf(reads) {
  const tokens = [...new Set(reads.map(({ token }) => token).filter(Boolean))]
  const entryOf = ({ name, offset, token }) => ({ name, offset, token: token ? tokens.indexOf(token) : undefined })
  return JSON.stringify({ tokens, reads: reads.map(entryOf) })
}

function responseOf({ status, headers, body }) {
  return ASK_ALONE.includes(status) ? undefined : { status, headers: new Map(Object.entries(headers)), body }
}
