/**
 * What a component shows of an answer, as a store for React's `useSyncExternalStore`.
 *
 * It reads only while it has a subscriber, so rendering has no effect, and the next subscription continues with the
 * next message. A snapshot never changes. A message costs one `push`: the list is copied only for a snapshot, and
 * there is at most one of those in each interval.
 */

import { askForToken } from './retries.js'
import { readStream } from './streams.js'

const SNAPSHOT_INTERVAL_MS = 40 // a writer sends its messages as often

export class AnswerStore {
  #url
  #getOptions
  #reader
  #reading = Promise.resolve()
  #messages = []
  /** @type {unknown[] | undefined} */
  #copy = [] // of the messages, until they change
  #progress = { state: 'reading', error: undefined }
  #stopError
  #snapshot
  #snapshotAt = -Infinity
  #timer
  #onChange

  /** `getOptions` returns the options of the latest render. */
  constructor(url, getOptions) {
    this.#url = url
    this.#getOptions = getOptions
    this.#snapshot = this.#nextSnapshot()
  }

  getSnapshot = () => this.#snapshot

  /** Reads, and reports each new snapshot, until the returned function is called. */
  subscribe(onChange) {
    const aborter = new AbortController()
    this.#onChange = onChange
    this.#reading = this.#reading.then(() => this.#read(aborter.signal)) // a reader has one loop at a time
    this.#planSnapshot()
    return () => {
      this.#onChange = undefined
      this.#timer = clearTimeout(this.#timer)
      aborter.abort()
    }
  }

  /** Closes the stream, and returns whether that has worked. Never rejects, so it can be a button's handler. */
  stop = async () => {
    if (!this.#url) return false
    try {
      await readStream(this.#url, this.#readOptions()).stop()
      this.#stopError = undefined
    } catch (error) {
      this.#stopError = error
    }
    this.#planSnapshot()
    return !this.#stopError
  }

  async #read(signal) {
    if (!this.#url || signal.aborted) return
    try {
      const options = this.#readOptions()
      this.#reader ??= readStream(this.#url, options)
      for await (const message of this.#reader.readWith({ ...options, ...this.#handlers(), signal })) {
        this.#messages.push(message)
        this.#copy = undefined
        this.#planSnapshot()
      }
      this.#report(this.#reader.end ?? 'complete')
    } catch (error) {
      if (!signal.aborted) this.#report(this.#reader?.end ?? 'error', error)
    }
  }

  /** Returns the options for a reader. Its `token` and `fetch` call those of the latest render. */
  #readOptions() {
    const { token, fetch, signal, ...others } = this.#getOptions()
    if (signal) throw new TypeError('useAnswer has no option signal: pass null as the URL to stop reading')
    const latestToken = (refusal) => askForToken(this.#getOptions().token, refusal)
    const latestFetch = (url, init) => (this.#getOptions().fetch ?? globalThis.fetch)(url, init)
    return {
      ...others,
      token: typeof token === 'function' ? latestToken : (token ?? undefined),
      fetch: typeof fetch === 'function' ? latestFetch : fetch,
    }
  }

  #handlers() {
    return {
      onBatch: () => this.#report('reading'),
      onRetry: (error) => {
        this.#report('reconnecting')
        this.#getOptions().onRetry?.(error)
      },
      onRestart: (attempt) => {
        this.#messages = []
        this.#copy = undefined
        this.#report('reading')
        return this.#getOptions().onRestart?.(attempt)
      },
    }
  }

  #report(state, error) {
    this.#progress = { state, error }
    this.#planSnapshot()
  }

  #planSnapshot() {
    if (this.#timer || !this.#onChange) return
    const pauseMs = Math.max(this.#snapshotAt + SNAPSHOT_INTERVAL_MS - performance.now(), 0)
    this.#timer = setTimeout(() => this.#publish(), pauseMs)
  }

  #publish() {
    this.#timer = undefined
    this.#copy ??= this.#messages.slice()
    const next = this.#nextSnapshot()
    const isUnchanged = Object.keys(next).every((name) => next[name] === this.#snapshot[name])
    if (isUnchanged) return
    this.#snapshot = next
    this.#snapshotAt = performance.now()
    this.#onChange()
  }

  #nextSnapshot() {
    return {
      messages: this.#copy,
      state: this.#shownState(),
      attempt: this.#reader?.attempt,
      error: this.#progress.error,
      stopError: this.#stopError,
    }
  }

  #shownState() {
    if (!this.#url) return 'idle'
    if (this.#progress.state !== 'reading') return this.#progress.state
    return this.#messages.length ? 'streaming' : 'waiting'
  }
}
