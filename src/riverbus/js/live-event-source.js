/**
 * Feeds views from event streams. Those of one URL share a stream, because a browser has six connections to a host.
 *
 * The feed reconnects by itself: a browser would repeat an expired token, and gives up after any status but 200. One
 * refused channel refuses a whole stream, so such channels move to another, which uses the tokens of their own views.
 */

import { concealed } from './arguments.js'
import { RESET_CHANNEL, asError, readData } from './live-view.js'
import { SILENT, SilenceDetector, retryPauseMs } from './resume.js'

const CONNECTIONS_MAX = 4 // for one URL: the page's loads may need the other two
const OPENING_MS_MAX = 15000
const streams = new Set()

/** Feeds a view until the returned function is called. */
export function followEventSource(url, fetchToken, view) {
  const [shared = new Stream(url)] = streamsAt(url)
  shared.add(view, fetchToken)
  return () => streamsAt(url).forEach((stream) => stream.remove(view))
}

function streamsAt(url) {
  return [...streams].filter((stream) => stream.url === url)
}

class Stream {
  constructor(url) {
    this.url = url
    this.views = new Map() // each with its function that fetches a token
    this.subscribed = [] // the channels that the node has confirmed
    this.failures = 0
    this.silence = new SilenceDetector()
    this.attempt = new AbortController()
    this.onOffline = () => this.fail(new Error('the browser is offline'))
    this.onOnline = () => this.openIn(0)
    globalThis.addEventListener?.('offline', this.onOffline)
    globalThis.addEventListener?.('online', this.onOnline)
    streams.add(this)
  }

  add(view, fetchToken) {
    this.views.set(view, fetchToken)
    view.onMissed()
    if (this.subscribed.includes(view.channel)) view.onSubscription(true)
    else this.openIn(0)
  }

  remove(view) {
    if (!this.views.delete(view)) return
    if (this.views.size) {
      // A node detects a rollback by the stream's newest event, which it can't look up once that channel is left out.
      if (this.failures) this.views.forEach((_, other) => other.onMissed())
      if (!this.channels().includes(view.channel)) this.openIn(0)
      return
    }
    this.stop()
    globalThis.removeEventListener?.('offline', this.onOffline)
    globalThis.removeEventListener?.('online', this.onOnline)
    streams.delete(this)
  }

  channels() {
    return [...new Set([...this.views.keys()].map((view) => view.channel))]
  }

  stop() {
    clearTimeout(this.timer)
    this.nextFrame?.cancel()
    this.attempt.abort()
    this.source?.close()
    this.source = undefined
  }

  plan(ms, step) {
    clearTimeout(this.timer)
    this.timer = setTimeout(step, ms)
  }

  /** Replaces the connection by one that resumes it. The views notice only if that fails. */
  openIn(ms, token) {
    this.stop()
    this.subscribed = []
    this.plan(ms, () => this.open(token))
  }

  fail(error) {
    this.openIn(retryPauseMs(this.failures++))
    for (const view of this.views.keys()) view.onSubscription(false, error)
  }

  async open(keptToken) {
    this.attempt = new AbortController()
    const { signal } = this.attempt
    const channels = this.channels()
    const problem = `the token and ${this.url} must answer within ${OPENING_MS_MAX / 1000} s`
    this.plan(OPENING_MS_MAX, () => this.fail(new Error(problem)))
    try {
      const token = keptToken ?? (await this.fetchToken(channels))
      if (signal.aborted) return
      await this.read(channels, token)
      const refusal = this.subscribed.length ? undefined : await this.explain(channels, token, signal)
      throw refusal ?? new Error(`the connection to ${this.url} was lost`)
    } catch (error) {
      if (!signal.aborted) this.fail(asError(error))
    }
  }

  /** Returns a token, if any view has a function for one. After a failure, it asks the next view. */
  async fetchToken(channels) {
    const functions = [...this.views.values()].filter(Boolean)
    if (!functions.length) return undefined
    const token = await functions[this.failures % functions.length]([...channels])
    if (typeof token === 'string' && token) return token.trim()
    throw new TypeError(`token must return the text of a token, got ${concealed(token)}`)
  }

  /** Passes the stream's events on, and resolves when it fails. */
  read(channels, token) {
    if (streamsAt(this.url).filter((stream) => stream.source).length >= CONNECTIONS_MAX) {
      throw new RangeError(`the views of one url must need at most ${CONNECTIONS_MAX} tokens: let one cover all channels`)
    }
    if (!this.lastId) this.views.forEach((_, view) => view.onMissed())
    const source = new EventSource(`${this.address(channels, token, this.lastId)}&keepalive=1`)
    this.source = source
    this.nextFrame = this.silence.expect(() => this.onUnanswered(token), { isAnswer: true })
    source.onmessage = (message) => {
      if (this.source !== source) return
      clearTimeout(this.timer)
      this.nextFrame?.onArrived()
      this.nextFrame = this.silence.expect(() => this.openIn(0, token))
      this.onMessage(message, channels)
    }
    return new Promise((resolve) => (source.onerror = resolve)).then(() => {
      source.close()
      if (this.source !== source) return
      this.nextFrame?.cancel()
      this.silence.onLost()
    })
  }

  /** Tries again at once, because the next attempt may reach another node. The attempts get ever more time. */
  onUnanswered(token) {
    this.openIn(0, token)
    for (const view of this.views.keys()) view.onSubscription(false, SILENT)
  }

  onMessage(message, channels) {
    const { channel, event, data, outbox_row: row } = readData(message.data)
    this.lastId = message.lastEventId || this.lastId
    if (event === 'riverbus:subscribed' && !channel) {
      this.subscribed = channels
      this.failures = 0
      for (const view of this.views.keys()) view.onSubscription(true)
    } else if (event === 'pusher:gap') {
      // The channel may have lost the stream's newest event, without which a node can't detect a rollback.
      for (const view of this.views.keys()) view.onEvent({ channel: view.channel, event })
    } else {
      for (const view of this.views.keys()) view.onEvent({ channel, event, data: readData(data), row })
    }
  }

  /** Returns why the stream was refused. If only some channels are forbidden, it moves their views away. */
  async explain(channels, token, signal) {
    const refusal = await refusalOf(this.address(channels, token, this.lastId), signal)
    if (refusal?.status === 400) this.lastId = undefined
    if (!isForbidden(refusal) || channels.length === 1) return refusal
    const forbidden = []
    for (const channel of channels) {
      if (isForbidden(await refusalOf(this.address([channel], token), signal))) forbidden.push(channel)
    }
    if (signal.aborted || !forbidden.length || forbidden.length === channels.length) return refusal
    const other = new Stream(this.url)
    for (const [view, fetchToken] of this.views) {
      if (!forbidden.includes(view.channel)) continue
      this.remove(view)
      other.add(view, fetchToken)
    }
    return refusal
  }

  address(channels, token, since) {
    const names = [...new Set([RESET_CHANNEL, ...channels])].map(encodeURIComponent)
    const parameters = Object.entries({ envelope: 1, token, since }).filter(([, value]) => value)
    const query = parameters.map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
    return `${this.url}/${names.join(',')}?${query.join('&')}`
  }
}

/** Returns the error with which an address is refused, if it is. An EventSource shows neither status nor reason. */
async function refusalOf(address, signal) {
  const response = await fetch(address, { signal })
  if (response.ok) {
    await response.body?.cancel()
    return undefined
  }
  const { status } = response
  const reason = (await response.text()).trim().slice(0, 500)
  return Object.assign(new Error(`the event stream was refused with ${status}: ${reason}`), { status })
}

function isForbidden(refusal) {
  return [401, 403].includes(refusal?.status)
}
