/** Runs a program's function as the writer of a stream. writer.d.ts describes the interface. */

import { checkFunction, quoted } from './arguments.js'
import { Attempt, checkStepName } from './attempt.js'
import { Endpoint } from './endpoint.js'
import { isRefusal, notAStream } from './http.js'
import { handled } from './outbox.js'
import { Pipes } from './pipes.js'
import { reasonOf, throwIfAborted } from './platform.js'

const DAY_S = 86400
const TTL_S_MAX = 100 * 365 * DAY_S
const LEASE_S_DEFAULT = 20

/** @type {typeof import('./writer.js').createStream} */
export async function createStream(url, options = {}) {
  const { ttl = DAY_S, signal, ...access } = options
  const headers = { 'Stream-TTL': Math.ceil(millisecondsOf('ttl', ttl, 1, TTL_S_MAX) / 1000) }
  const endpoint = new Endpoint(url, access)
  try {
    const response = await endpoint.send('PUT', { headers, signal })
    if (!response.headers.has('stream-next-offset')) throw notAStream()
  } catch (error) {
    if (!isRefusal(error, 'stream_exists')) throw error
  }
}

/** @type {typeof import('./writer.js').stop} */
export async function stop(url, options = {}) {
  const { signal, ...access } = options
  const endpoint = new Endpoint(url, access)
  try {
    const response = await endpoint.send('POST', { headers: { 'Stream-Closed': true }, signal })
    if (!response.headers.has('stream-next-offset')) throw notAStream()
  } catch (error) {
    if (!isRefusal(error, 'stream_not_found')) throw error
  }
}

/** @type {typeof import('./writer.js').writeStream} */
export async function writeStream(url, options, write) {
  checkFunction('the third argument of writeStream', write)
  const { again, fromStep, create, lease, retryWithin, ttl, isDefaultTtl, name, signal, ...access } = options ?? {}
  const terms = termsOf({ again, fromStep, create, lease, retryWithin, ttl, name })
  const attempt = new Attempt(new Endpoint(url, access))
  const count = await attempt.take({ ...terms, isDefaultTtl }, signal)
  if (!attempt.end) {
    await runToEnd(attempt, signal, async () => {
      const hasEarlier = again === 'continue' && count > 0
      const earlier = hasEarlier ? await attempt.endpoint.readAll(attempt.signal) : []
      await callWithAnswer(write, attempt, earlier)
    })
  }
  return { attempt: attempt.number, end: attempt.end, isStopped: attempt.end === 'stopped' }
}

function termsOf({ again, fromStep, create = true, lease = LEASE_S_DEFAULT, retryWithin = 0, ttl, name }) {
  if (![undefined, 'restart', 'continue'].includes(again)) {
    throw new TypeError(`again must be "restart" or "continue", got ${quoted(again)}`)
  }
  const isName = typeof name === 'string' && /^[ -~]{0,256}$/.test(name)
  if (name !== undefined && !isName) {
    throw new TypeError(`name must have at most 256 printable ASCII characters, got ${quoted(name)}`)
  }
  if (typeof create !== 'boolean') throw new TypeError(`create must be true or false, got ${quoted(create)}`)
  if (fromStep !== undefined) {
    checkStepName(fromStep)
    if (again !== 'continue') throw new TypeError(`with fromStep, again must be "continue", got ${quoted(again)}`)
  }
  return {
    again,
    fromStep,
    create,
    name,
    leaseMs: millisecondsOf('lease', lease, 1, DAY_S),
    retryWithinMs: millisecondsOf('retryWithin', retryWithin, 0, DAY_S),
    ttlMs: ttl === undefined ? undefined : millisecondsOf('ttl', ttl, 1, TTL_S_MAX),
  }
}

function millisecondsOf(option, seconds, least, most) {
  const isValid = typeof seconds === 'number' && seconds >= least && seconds <= most
  if (!isValid) {
    throw new RangeError(`${option} must be a number of seconds from ${least} to ${most}, got ${quoted(seconds)}`)
  }
  return Math.round(1000 * seconds)
}

/** Runs the work, and ends the attempt by its result. Throws unless the answer is complete or stopped. */
async function runToEnd(attempt, signal, work) {
  const cancel = () => attempt.cancel(reasonOf(signal))
  signal?.addEventListener('abort', cancel)
  if (signal?.aborted) cancel()
  try {
    throwIfAborted(attempt.signal)
    await work()
  } catch (error) {
    if (!isCausedBy(attempt.signal, error)) {
      attempt.giveUp(error?.name === 'AbortError' ? 'cancelled' : 'failed', error)
      throw error
    }
  } finally {
    await attempt.finish()
    signal?.removeEventListener('abort', cancel)
  }
  if (attempt.end !== 'complete' && attempt.end !== 'stopped') throw attempt.signal.reason
}

/** Returns whether an error only reports that the signal has aborted. Models' SDKs have own classes for that. */
function isCausedBy(signal, error) {
  const isAbort = (each) => each === signal.reason || /Abort|Cancel/.test(`${each?.name} ${each?.constructor?.name}`)
  return signal.aborted && (isAbort(error) || isAbort(error?.cause))
}

/** Calls the program's function, and waits for it and for the pipes that it has left running. */
async function callWithAnswer(write, attempt, earlier) {
  const pipes = new Pipes(attempt)
  let hasReturned = false
  const whileOpen = (method) => (argument) => {
    const isTooLate = hasReturned && !attempt.signal.aborted
    if (isTooLate) throw new TypeError('the answer has ended: write to it before your function returns')
    return method(argument)
  }
  await write({
    attempt: attempt.number,
    signal: attempt.signal,
    earlier,
    append: whileOpen((message) => handled(attempt.append(message))),
    write: whileOpen((message) => handled(attempt.write(message))),
    flush: () => handled(attempt.flush()),
    pipe: whileOpen((source) => pipes.start(source)),
    step: whileOpen((name) => handled(attempt.step(name))),
    get end() {
      return attempt.end
    },
    get isStopped() {
      return attempt.end === 'stopped'
    },
  })
  await pipes.finish()
  hasReturned = true
}
