/** Tells the failures of an attempt apart: which may be retried, and what users may read of them. */

import { APICallError, RetryError } from 'ai'
import { StreamError } from '../retries.js'

export const LOST_TO_OTHERS = ['taken', 'superseded', 'absent']
const TEMPORARY_STATUSES = [408, 409, 429]
const UNAVAILABLE_STATUSES = [503, 529] // after any other 5xx, such as a gateway's timeout, the model may have run
const CAUSES_MAX = 8
const WORDING_LENGTH_MAX = 10000

/** Returns the error for a failure that a model's stream reports. `wording` is a text that the app has chosen for users. */
export function modelFailure(reason, cause, wording) {
  return Object.assign(new StreamError('failed', `the model has failed: ${reason}`, cause), { wording })
}

export function finalFailure(message) {
  return Object.assign(new StreamError('failed', message), { isFinal: true })
}

/** Returns whether the answer is gone or another's. That is no failure, since no retry helps. */
export function isLoss(error) {
  return error instanceof StreamError && LOST_TO_OTHERS.includes(error.code)
}

/** Returns whether every later attempt would fail too. */
export function isFinal(error) {
  return causesOf(error).some((cause) => cause.isFinal)
}

/** Returns whether the error is that of `AbortSignal.timeout`, or of the SDK's `timeout` option. */
export function isTimeout(error) {
  if (error instanceof StreamError && error.code !== 'failed') return false // the timeout is that of a request to the bus
  return causesOf(error).some((cause) => cause.name === 'TimeoutError')
}

/** Returns whether the provider would refuse the same request again. */
export function isRefused(error) {
  if (error instanceof StreamError && error.code !== 'failed') return false // its status is the bus's
  return causesOf(error).some((cause) => isFinalStatus(cause.statusCode ?? cause.status))
}

/** Returns whether the provider has rejected a request, and each of the SDK's repetitions, without running the model. */
export function hasErrorStatus(error) {
  const tries = causesOf(error).find((cause) => RetryError.isInstance(cause))?.errors ?? [error]
  return tries.every((each) => causesOf(each).some(isErrorResponse))
}

/** Returns whether the SDK has repeated the request already. */
export function isExhausted(error) {
  return causesOf(error).some((cause) => RetryError.isInstance(cause))
}

/** Gives an error to the app, and returns the text for users, if the app has worded one. */
export async function report(error, onError) {
  let returned
  try {
    returned = await onError?.(error)
  } catch (thrown) {
    console.error(thrown)
  }
  const wording = [returned, error instanceof StreamError && Reflect.get(error, 'wording')].find((text) => typeof text === 'string')
  const isTooLong = wording && wording.length > WORDING_LENGTH_MAX
  return isTooLong ? `${wording.slice(0, WORDING_LENGTH_MAX).toWellFormed()}...` : wording
}

/** A provider's package may also give a status to an error event, although the response had begun as a stream. */
function isErrorResponse(error) {
  if (!APICallError.isInstance(error)) return false
  const status = Number(error.statusCode)
  const isRejection = (status >= 400 && status < 500 && status !== 408) || UNAVAILABLE_STATUSES.includes(status)
  return isRejection && !error.responseHeaders?.['content-type']?.startsWith('text/event-stream')
}

function isFinalStatus(status) {
  return status >= 400 && status < 500 && !TEMPORARY_STATUSES.includes(status)
}

function causesOf(error) {
  const causes = []
  for (let cause = error; cause && causes.length < CAUSES_MAX; cause = cause.lastError ?? cause.cause) causes.push(cause)
  return causes
}
