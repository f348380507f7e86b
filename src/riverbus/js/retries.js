/** What readers and writers of streams share: their error, their credential, and when they repeat a request. */

import { concealed } from './arguments.js'
import { throwIfAborted } from './platform.js'
import { randomized } from './resume.js'

export const RETRY_MS_DEFAULT = 120000
const PAUSE_MS_MIN = 100
const PAUSE_MS_MAX = 5000
const REFUSED_TOKENS_MAX = 3 // in a row: one has expired, and the next may be from the second of a revocation
const REFUSED_PAUSE_MS = 1000
export const ENDED = new Error('the response has ended') // no failure: a node ends each one after a minute

export class StreamError extends Error {
  constructor(code, message, cause) {
    super(message, { cause })
    this.name = 'StreamError'
    this.code = code
    this.status = cause?.status
    this.errorCode = cause?.errorCode
  }
}

/** Calls a token function. It gets the refusal only if it declares a parameter, so a default value stays in force. */
export function askForToken(token, refusal) {
  return refusal && token.length ? token(refusal) : token()
}

/** Holds a token until a node refuses it. So the browser's clock does not matter. */
export class Credential {
  #refusal // of the last token

  constructor(token) {
    const isFixed = typeof token === 'string' && /^[ -~]+$/.test(token.trim())
    if (!isFixed && typeof token !== 'function' && token !== undefined) {
      throw new TypeError(`token must be a function that fetches a token, or one in printable ASCII, got ${concealed(token)}`)
    }
    if (typeof token === 'function') this.fetchToken = () => askForToken(token, this.#refusal)
    else this.text = token?.trim()
  }

  async headers() {
    if (this.fetchToken && !this.text) {
      const fetched = await this.fetchToken()
      const text = String(fetched).trim()
      if (!/^[\w-]+\.[\w-]+\.[\w-]+$/.test(text)) {
        throw new TypeError(`token() must return the text of a JWT, got ${concealed(fetched)}`)
      }
      this.text = text
    }
    return this.text ? { Authorization: `Bearer ${this.text}` } : {}
  }

  /** Forgets the token that a response has refused, and returns true, if another can be fetched. */
  discard({ status, text }) {
    this.#refusal = { status, reason: text?.trim() ?? '' }
    if (this.fetchToken) this.text = undefined
    return Boolean(this.fetchToken)
  }
}

/** Decides whether and when another attempt follows. */
export class Retries {
  #credential
  #options
  #pauseMs = PAUSE_MS_MIN
  #refusedTokens = 0
  #refusal // of the last token
  #failingSince
  #beganAt = performance.now()

  constructor(credential, options) {
    this.#credential = credential
    this.#options = options
  }

  onBatch({ messages }) {
    this.#refusedTokens = 0
    this.#failingSince = undefined
    if (messages.length) this.#pauseMs = PAUSE_MS_MIN
  }

  /** Waits until the next attempt is due. Throws if there is none. */
  async after(error) {
    const { signal } = this.#options
    throwIfAborted(signal)
    if (error instanceof StreamError) throw error
    const isRefusal = isResponse(error) && (!isTemporary(error.status) || isOverQuota(error))
    if (!isRefusal && error !== ENDED) this.#onFailure(error)
    await sleep(isRefusal ? this.#pauseAfterRefusal(error) : this.#nextPause(), signal)
    this.#beganAt = performance.now()
  }

  #onFailure(error) {
    const { retryMs, onRetry } = this.#options
    this.#failingSince ??= performance.now()
    if (performance.now() - this.#failingSince >= retryMs) {
      const refusal = !this.#credential.text && this.#refusal // as for a banned user, whom the backend refuses too
      if (refusal) throw new StreamError('refused', `${describe(refusal)}; no new token came: ${describe(error)}`, refusal)
      throw new StreamError('unreachable', `no attempt has worked for ${retryMs / 1000} s: ${describe(error)}`, error)
    }
    onRetry?.(error)
  }

  #pauseAfterRefusal(error) {
    const isRenewable = [401, 403].includes(error.status) && this.#credential.discard(error)
    this.#refusal = error
    this.#refusedTokens += 1
    const tokensMax = error.status === 401 ? REFUSED_TOKENS_MAX : 2 // one new token shows whether a right was added
    if (!isRenewable || this.#refusedTokens >= tokensMax) throw new StreamError('refused', describe(error), error)
    return this.#refusedTokens === 1 ? this.#nextPause() : randomized(REFUSED_PAUSE_MS)
  }

  #nextPause() {
    const hasLasted = performance.now() - this.#beganAt > PAUSE_MS_MAX
    const pauseMs = hasLasted ? PAUSE_MS_MIN : this.#pauseMs
    this.#pauseMs = Math.min(2 * pauseMs, this.#options.pauseMsMax ?? PAUSE_MS_MAX)
    return randomized(pauseMs)
  }
}

/** Returns whether an error stands for a response, with its `status` and `text`. */
export function isResponse(error) {
  return error?.name === 'FetchError' && Number.isInteger(error.status)
}

/** Returns whether the same request may get another status later. 501 and 505 say that a server lacks a feature. */
export function isTemporary(status) {
  return status < 500 ? [408, 429].includes(status) : ![501, 505].includes(status)
}

/** Returns whether the app has used up its `storage` or its share of the cluster. That is no outage, and it lasts. */
function isOverQuota({ status, text }) {
  return status === 507 && /\bOOM app /.test(text)
}

/** Returns an error's text, without the URL, which may have a token. */
function describe(error) {
  return isResponse(error) ? describeResponse(error) : String(error?.message ?? error)
}

/** Returns a response's status and text. The text of a proxy or a backend may begin with the status already. */
export function describeResponse({ status, text }) {
  const description = text?.startsWith(`${status} `) ? text : `${status} ${text ?? ''}`
  return description.trim()
}

/**
 * Waits for so long, or until the signal aborts.
 *
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer)
      signal?.removeEventListener('abort', wake)
      resolve()
    }
    const timer = setTimeout(wake, signal?.aborted ? 0 : ms)
    signal?.addEventListener('abort', wake)
  })
}
