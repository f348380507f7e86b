/**
 * Joins a loaded state and a channel's events, so that each event counts once. It knows no transport.
 *
 * An event is published after its commit, so a load contains all events that arrived before it began. Later ones are
 * held until it returns, and its position tells which of them it contains (outbox/positions.py). Whenever that can't
 * be told, the view is stale, and loads again. One load runs at a time.
 */

import { typeOf } from './arguments.js'
import { retryPauseMs, within } from './resume.js'

export const RESET_CHANNEL = 'riverbus-outbox' // as in outbox/events.py
const PENDING_MAX = 1000 // SQL_OUTBOX_PENDING_MAX in limits.py: a list of this length may be cut off
const HELD_EVENTS_MAX = 10000 // another load replaces more
const SUBSCRIBING_MS_MAX = 2000 // the first load waits no longer, so that a page shows something without the bus

export class View {
  constructor(channel, options) {
    this.channel = channel
    this.options = options
    this.isClosed = false
    this.isSubscribed = false
    this.hasMissed = true // the next subscription does not continue an earlier one
    this.isStale = true // another load must begin
    this.isLoading = false
    this.held = []
    this.pauses = new Map() // timers by their purpose: no load begins while one runs
    this.failures = 0
    this.pause('subscribing', SUBSCRIBING_MS_MAX)
  }

  reload() {
    this.isStale = true
    this.endPause('spread')
    this.advance()
  }

  close() {
    this.isClosed = true
    for (const timer of this.pauses.values()) clearTimeout(timer)
    if (this.isLoading) this.request?.abort()
  }

  /** Notes that the coming subscription will not bring what was published meanwhile. */
  onMissed() {
    this.hasMissed = true
  }

  /** Notes whether both channels are subscribed, and if known, why not. */
  onSubscription(isSubscribed, error) {
    this.isSubscribed = isSubscribed
    this.feedError = isSubscribed ? undefined : error
    // Without an outbox, an outage may lose events for good. And if the state contains rows whose events have not
    // arrived, a restore may remove those rows without causing a gap.
    if (!isSubscribed && (!this.position || this.position.pending.size)) this.hasMissed = true
    if (isSubscribed && this.hasMissed) {
      this.hasMissed = false
      if (this.pauses.has('subscribing')) this.endPause('subscribing')
      else this.loadSoon()
    }
    this.advance()
  }

  /** Takes an event of any channel. `row` is its `outbox_row`, if both that and its data could be read. */
  onEvent({ channel, event, data, row }) {
    if (this.isClosed || (channel !== this.channel && channel !== RESET_CHANNEL)) return
    const isFromBackend = Boolean(row) || !/^(client-|pusher:|pusher_internal:)/.test(event)
    const isChange = channel === this.channel && isFromBackend
    if (event === 'riverbus:reset') {
      const hash = channel === RESET_CHANNEL ? data?.channel_hash : undefined
      if (hash === undefined || hash === hashOf(this.channel)) this.loadSoon()
    } else if (event === 'pusher:gap') this.loadSoon()
    else if (isChange && !this.isStale) this.onChange({ event, data, row })
    this.advance()
  }

  onChange(change) {
    if (this.isLoading) {
      if (this.options.apply && this.held.length < HELD_EVENTS_MAX) this.held.push(change)
      else this.isStale = true
      return
    }
    try {
      if (this.join(change)) this.options.show?.(this.state)
    } catch (error) {
      this.fail(error)
    }
  }

  /** Applies an event if the state is known to lack it, and returns whether it did. */
  join({ event, data, row }) {
    const isContained = checkOff(this.position, row)
    if (isContained === undefined) this.isStale = true
    if (isContained || this.isStale) return false
    const next = this.options.apply(this.state, event, data)
    if (next === undefined || next instanceof Promise) {
      throw new TypeError(`apply must return the next state, got ${typeOf(next)}`)
    }
    this.state = next
    return true
  }

  /** Plans a load after a random pause, because all other pages may have the same reason for one. */
  loadSoon() {
    this.isStale = true
    this.pause('spread', Math.random() * this.options.spreadMs)
  }

  /** Begins a load if one is due, and reports the status. Every change of the view ends here. */
  advance() {
    if (this.isStale && !this.isLoading && !this.pauses.size && !this.isClosed) this.load()
    const isCurrent = this.isSubscribed && !this.isStale && !this.isLoading
    const error = this.feedError ?? this.error
    const isReported = isCurrent === this.status?.isCurrent && error === this.status?.error
    if (isReported || this.isClosed) return
    this.status = { isCurrent, error }
    try {
      if (this.options.onStatus) this.options.onStatus(this.status)
      else if (error) console.error(error)
    } catch (thrown) {
      console.error(thrown) // the feed must still reach its other views
    }
  }

  async load() {
    const { load, intervalMs, timeoutMs } = this.options
    this.isStale = false
    this.isLoading = true
    this.request = new AbortController()
    this.pause('interval', intervalMs)
    const { signal } = this.request
    try {
      const ask = () => callLoad(load, { signal })
      const loaded = await within(timeoutMs, ask, `load must return within ${timeoutMs} ms`)
      if (!this.isClosed) this.onLoaded(loaded)
    } catch (error) {
      this.request.abort()
      this.fail(error)
    }
    this.held = []
    this.isLoading = false
    this.advance()
  }

  /** Shows a result even if it is stale already, or a busy channel would never show one. */
  onLoaded(loaded) {
    const { apply, show } = this.options
    if (apply && loaded?.state === undefined) {
      throw new TypeError(`with apply, load must return { state, position }, got ${typeOf(loaded)} without a state`)
    }
    this.state = apply ? loaded.state : loaded
    this.position = apply && readPosition(loaded.position)
    this.error = undefined
    try {
      for (const change of this.held) this.join(change)
    } finally {
      show?.(this.state)
    }
    this.failures = 0
  }

  fail(error) {
    this.error = asError(error)
    this.isStale = true
    this.pause('failure', retryPauseMs(this.failures++))
  }

  pause(purpose, ms) {
    if (this.pauses.has(purpose) || this.isClosed) return
    const timer = setTimeout(() => {
      this.endPause(purpose)
      this.advance()
    }, ms)
    this.pauses.set(purpose, timer)
  }

  endPause(purpose) {
    clearTimeout(this.pauses.get(purpose))
    this.pauses.delete(purpose)
  }
}

/** Calls `load`, which may be any function of the application: its optional parameters keep their defaults. */
export function callLoad(load, request) {
  return load.length ? load(request) : load()
}

export function asError(thrown) {
  return thrown instanceof Error ? thrown : new Error(String(thrown), { cause: thrown })
}

/** Returns the data of a frame as pusher-js would: parsed if it is JSON, or else as it is. */
export function readData(data) {
  try {
    return typeof data === 'string' ? JSON.parse(data) : data
  } catch {
    return data
  }
}

/** Returns undefined for anything but an exact position. Some database drivers give numbers as strings. */
function readPosition(position) {
  const { outbox, batch, pending } = position ?? {}
  const isExact = (number) => (typeof number === 'string' ? /^\d+$/.test(number) : Number.isSafeInteger(number))
  if (!Array.isArray(pending) || ![batch, ...pending].every(isExact)) return undefined
  return { outbox, batch: Number(batch), pending: new Set(pending.map(String)), isComplete: pending.length < PENDING_MAX }
}

/** Identifies the channel that a reset is meant for, as `reset_data_for` in outbox/events.py does. */
function hashOf(channel) {
  return [...channel].reduce((value, character) => (value * 131 + character.charCodeAt(0)) % 65521, 0)
}

/**
 * Returns whether the state at a position contains a row's event, or undefined if that can't be told.
 *
 * A row is published once, so its ID leaves the pending set. A later event with that ID is from a new row.
 */
function checkOff(position, row) {
  const [, batch, id, outbox] = /^(\d+):(\d+):(.+)$/s.exec(row) ?? []
  if (!outbox || outbox !== position?.outbox) return undefined
  if (position.pending.delete(id) || Number(batch) <= position.batch) return true
  return position.isComplete ? false : undefined
}
