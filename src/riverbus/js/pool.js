/**
 * The two connections that the readers of a page share for one app.
 *
 * Over HTTP/1.1, a browser opens six connections to a host, and a phone about as many. Up to two readers make their own
 * requests. More make batch reads: one for those that catch up, and one that waits for those at their tails.
 * A backend has no such limit, so each of its readers gets a pool of its own.
 */

import { BatchReader } from './batch-reader.js'
import { partsOf } from './http.js'
import { throwIfAborted, unlessAborted } from './platform.js'

const CONNECTIONS_MAX = 2
const pools = new Map() // by the URL of their app

/** Returns the pool for a reader of this stream. */
export function poolOf(url) {
  const { appUrl } = partsOf(url)
  const isLimited = globalThis.document || globalThis.navigator?.product === 'ReactNative'
  if (!isLimited) return new Pool(appUrl)
  if (!pools.has(appUrl)) pools.set(appUrl, new Pool(appUrl))
  return pools.get(appUrl)
}

class Pool {
  #members = new Set()
  #requests = [] // a function for each, which lets it begin. The first two have begun
  #catchingUp
  #following

  constructor(appUrl) {
    this.#catchingUp = new BatchReader(appUrl, this, { isLive: false })
    this.#following = new BatchReader(appUrl, this, { isLive: true })
  }

  get isCrowded() {
    return this.#members.size > CONNECTIONS_MAX
  }

  /** Counts a reader until the signal aborts. `onCrowded` must end the reader's own live request, if it has one. */
  join(signal, onCrowded) {
    throwIfAborted(signal)
    this.#members.add(onCrowded)
    signal.addEventListener('abort', () => this.#members.delete(onCrowded))
    if (this.isCrowded) this.#members.forEach((notify) => notify())
  }

  /** Adds a read to the next batch. Returns its response, or nothing if the reader must make a request of its own. */
  readInBatch(read, signal) {
    return (read.isAtTail ? this.#following : this.#catchingUp).read(read, signal)
  }

  /** Waits for a connection. Returns a function that releases it, as the signal does too. */
  async acquire(signal, { isUrgent = false } = {}) {
    throwIfAborted(signal)
    let begin
    const turn = new Promise((resolve) => (begin = resolve))
    const release = () => {
      signal.removeEventListener('abort', release)
      this.#requests = this.#requests.filter((other) => other !== begin)
      this.#beginRequests()
    }
    signal.addEventListener('abort', release)
    this.#requests.splice(isUrgent ? CONNECTIONS_MAX : Infinity, 0, begin)
    this.#beginRequests()
    await unlessAborted(turn, signal)
    return release
  }

  #beginRequests() {
    for (const begin of this.#requests.slice(0, CONNECTIONS_MAX)) begin()
  }
}
