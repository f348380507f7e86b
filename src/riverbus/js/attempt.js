/**
 * One attempt to write a stream, from its take to its end (docs/reference/stream-writers.md).
 *
 * One loop sends its messages, probes and end, so one request is in flight. The first thing that goes wrong aborts
 * `signal` and stays as its reason. From then on no message is accepted, and the attempt can't end as complete.
 */

import { quoted } from './arguments.js'
import { leaseFor } from './lease.js'
import { Outbox } from './outbox.js'
import { abort, abortError, randomId, throwIfAborted } from './platform.js'
import { StreamError } from './retries.js'

const INTERVAL_MS = 40
const IDLE_MS_MAX = 3600000
const CANCEL_MS_MAX = 5000 // then the lease ends the stream
const STEP_NAME = /^(?! )[ -~]{0,255}[!-~]$/ // a header loses the spaces at its ends
const FAILURES = ['failed', 'cancelled', 'abandoned']
const LOSSES = {
  abandoned: "the writer's lease has lapsed: it could not reach the bus, or its event loop was blocked. Retry, or raise the option lease",
  absent: 'the stream was deleted, or has expired: create it again, or give up this answer',
  lost: 'the bus has lost a part of this answer, as after a restore: write it again, with again: "restart"',
  superseded: "another attempt has taken the stream: stop this one, and don't retry it",
}

export class Attempt {
  id = randomId()
  number
  end // as the bus has confirmed it
  #lease
  #outbox = new Outbox()
  #aborter = new AbortController() // for the program
  #requests = new AbortController()
  #seq = 1
  #wantedEnd
  #needsProbe = false
  #isOver = false
  #idleMs
  #sentAt = -Infinity // the last messages
  #answeredAt
  #sending
  #wake

  constructor(endpoint) {
    this.endpoint = endpoint
  }

  get signal() {
    return this.#aborter.signal
  }

  /** Takes the stream, and returns how many messages it has. If its answer is finished, only sets `end`. */
  async take(terms, signal) {
    this.#lease = leaseFor(this.endpoint, terms.leaseMs)
    this.#lease.join(this)
    try {
      const reply = await this.#askToTake(terms, signal)
      this.number = reply.attempt
      if (reply.outcome === 'ok') this.#begin(reply)
      else if (['complete', 'stopped'].includes(reply.outcome)) this.end = reply.outcome
      else throw refusalOf(reply, terms.again)
      return reply.messages
    } finally {
      if (!this.#sending) this.#lease.leave(this)
    }
  }

  async append(message) {
    this.#add(message)
    while (this.#outbox.isFull) await this.#outbox.first.stored
  }

  async write(message) {
    this.#add(message)
    const [id] = await Promise.all([this.#outbox.last.idOfNewest(), this.flush()])
    return id
  }

  async step(name) {
    throwIfAborted(this.signal)
    try {
      checkStepName(name)
    } catch (error) {
      this.giveUp('failed', error)
      throw error
    }
    this.#outbox.addStep(name)
    await this.flush()
  }

  async flush() {
    throwIfAborted(this.signal)
    const batch = this.#outbox.last
    if (!batch) return
    batch.isAwaited = true
    this.#wake?.()
    await batch.stored
  }

  /** Has the next request ask whether the attempt still holds its stream. */
  probe() {
    this.#needsProbe = true
    this.#wake?.()
  }

  /** Ends the attempt as failed or cancelled, behind the messages that wait. Only the first reason counts. */
  giveUp(end, reason) {
    if (this.#isOver || this.signal.aborted) return
    this.#wantedEnd = end
    abort(this.#aborter, reason)
    this.#wake?.()
  }

  /** Gives up, and does not wait long for a bus that is away. */
  cancel(reason) {
    this.giveUp('cancelled', reason)
    const timer = setTimeout(() => abort(this.#requests, reason), CANCEL_MS_MAX)
    this.#sending.then(() => clearTimeout(timer))
  }

  /** Ends the attempt as complete, unless it has another end, and waits for its last request. Never rejects. */
  finish() {
    this.#wantedEnd ??= 'complete'
    this.#wake?.()
    return this.#sending
  }

  async #askToTake({ again, fromStep, create, leaseMs, retryWithinMs, ttlMs, isDefaultTtl, name }, signal) {
    const headers = {
      'Producer-Id': this.id,
      'Writer-Lease-Id': this.#lease.id,
      'Writer-Again': fromStep ? 'step' : again,
      'Writer-Step': fromStep,
      'Writer-Lease': leaseMs,
      'Writer-Retry': retryWithinMs,
      'Writer-TTL': ttlMs,
      'Writer-KeepTTL': isDefaultTtl || undefined,
      'Writer-Name': name,
    }
    return this.endpoint.ask(create ? 'take' : 'take-existing', { headers, signal, timeoutMs: this.#lease.timeoutMs })
  }

  #begin({ shard, ttl }) {
    this.#idleMs = Math.min(ttl / 4, IDLE_MS_MAX)
    this.#answeredAt = performance.now()
    this.#lease.hold(this, shard)
    this.#sending = this.#keepSending()
  }

  #add(message) {
    throwIfAborted(this.signal)
    const batches = this.#outbox.length
    try {
      this.#outbox.add(message)
    } catch (error) {
      this.giveUp('failed', error)
      throw error
    }
    if (this.#outbox.length > batches) this.#wake?.()
  }

  async #keepSending() {
    while (!this.#isOver) {
      const pauseMs = this.#dueAt() - performance.now()
      if (pauseMs > 0) await this.#pause(pauseMs)
      else await this.#sendNext()
    }
    this.#lease.leave(this)
  }

  #dueAt() {
    const outbox = this.#outbox
    const isUrgent = this.#wantedEnd || this.#needsProbe || outbox.length > 1 || outbox.first?.isAwaited
    if (isUrgent) return 0
    return outbox.length ? this.#sentAt + INTERVAL_MS : this.#answeredAt + this.#idleMs
  }

  async #pause(ms) {
    let timer
    await new Promise((resolve) => {
      this.#wake = resolve
      timer = setTimeout(resolve, Math.ceil(ms))
    })
    clearTimeout(timer)
  }

  /** Sends the first batch, the end, or both. A request with neither is a probe, which also postpones the expiry. */
  async #sendNext() {
    const batch = this.#outbox.first
    const batchesWithEnd = this.#wantedEnd === 'complete' && !batch?.step ? 1 : 0
    const end = this.#outbox.length <= batchesWithEnd ? this.#wantedEnd : undefined
    const producer = { 'Producer-Id': this.id, 'Producer-Epoch': this.number, 'Producer-Seq': this.#seq }
    const headers = { ...producer, 'Writer-End': end, 'Writer-Step': batch?.step }
    const request = { headers, body: batch?.seal(), signal: this.#requests.signal }
    this.#needsProbe = false
    if (request.body) this.#sentAt = performance.now()
    try {
      const { outcome, id } = await this.endpoint.ask(batch?.step ? 'step' : 'append', request)
      if (outcome === 'ok') this.#onDone(batch, id, end)
      else this.#onLoss(outcome)
    } catch (error) {
      this.#onError(error, end)
    }
  }

  #onDone(batch, lastId, end) {
    this.#answeredAt = performance.now()
    if (batch) {
      this.#seq += 1
      this.#outbox.confirm(lastId)
    }
    this.end = end
    this.#isOver = end !== undefined
  }

  #onLoss(outcome) {
    const isStopped = outcome === 'stopped'
    if (isStopped || outcome === 'complete' || FAILURES.includes(outcome)) this.end = outcome
    if (outcome === 'lost') this.end = 'failed'
    this.#isOver = true
    abort(this.#aborter, isStopped ? abortError('the answer was stopped') : lossOf(outcome))
    this.#outbox.drop(this.signal.reason)
  }

  /** Fails the attempt after a request that will not be repeated. If the bus can't be told, the lease ends it. */
  #onError(error, end) {
    this.giveUp('failed', error)
    this.#outbox.drop(error)
    this.#isOver = !['refused', 'unsupported'].includes(error?.code) || FAILURES.includes(end)
  }
}

export function checkStepName(name) {
  if (typeof name === 'string' && STEP_NAME.test(name)) return
  const rule = 'a string of 1 to 256 printable ASCII characters, with no space at its ends'
  throw new TypeError(`a step's name must be ${rule}, got ${quoted(name)}`)
}

function lossOf(outcome) {
  return new StreamError(outcome, LOSSES[outcome] ?? `the attempt has ended as ${outcome}, and takes no more messages`)
}

function refusalOf({ outcome, attempt }, again) {
  if (again || outcome === 'superseded' || outcome === 'absent') return lossOf(outcome)
  const state = outcome === 'taken' ? 'is open' : `has ended as ${outcome}`
  return new StreamError('taken', `attempt ${attempt} of this stream ${state}: pass again: "restart" or "continue"`)
}
