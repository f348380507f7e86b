/** A page's requests to its own backend: one for access to the conversation, and one for each turn. */

import { digestOf } from './ai-digest.js'
import { addressOf, responseError } from './http.js'
import { throwIfAborted } from './platform.js'
import { Credential, Retries, StreamError } from './retries.js'

const TIMEOUT_MS = 60000 // a question may carry images
const SEND_RETRY_MS = 5000 // the user waits

export class Backend {
  opening // the last response to a GET
  isDeleted = false
  onChange = () => {}
  #route
  #options
  #renewal

  constructor(route, options) {
    this.#route = route
    this.#options = options
  }

  /** That of the conversation at the bus. */
  get url() {
    return this.opening.url
  }

  /** Returns the token that all readers share. Those that are refused together cause one request. */
  token = async (refusal) => {
    if (refusal || !this.opening) await this.#renew()
    return this.opening.token
  }

  /** Gets the URL and the first token. Tries until the backend answers. */
  connect(signal, onError) {
    return repeat(this.token, { signal, retryMs: Infinity, onRetry: (error) => onError(errorOf('unreachable', error)) })
  }

  /** Repeats the GET, at which the backend records and saves what it has missed. Tries until the backend answers. */
  reopen(signal) {
    return repeat(() => this.#renew(), { signal, retryMs: Infinity })
  }

  /** Posts a turn with the fields of the chat's request. That may be repeated, since the backend knows it by its id. */
  async send(turn, messages, { chatId, trigger, messageId, body, headers }, retryOptions) {
    const posted = this.opening.messages ? [] : messages
    const digest = posted.length && !turn.claim ? digestOf(posted) : undefined
    const fields = { ...body, id: chatId, messages: posted, trigger, messageId, turn: { ...turn, digest } }
    const text = JSON.stringify({ ...(await valueOf(this.#options.body)), ...fields })
    await repeat(() => this.#request({ method: 'POST', body: text }, headers), { retryMs: SEND_RETRY_MS, ...retryOptions })
  }

  /** Takes the conversation's latest epoch. Only a deletion changes that. */
  noteEpoch(epoch) {
    if (!epoch || epoch === this.opening.epoch) return
    this.isDeleted = true
    this.onChange()
  }

  #renew() {
    this.#renewal ??= this.#open().finally(() => (this.#renewal = undefined))
    return this.#renewal
  }

  async #open() {
    const opening = this.#parseOpening(await this.#request({ method: 'GET', cache: 'no-store' }))
    if (this.opening) this.noteEpoch(opening.epoch)
    this.opening = opening
    this.onChange()
  }

  #parseOpening(text) {
    try {
      const { url, token, ...others } = JSON.parse(text)
      if (others.version === undefined) throw new TypeError('version is missing')
      return { ...others, url: addressOf(url), token: token.trim() }
    } catch (error) {
      throw new StreamError('unreadable', `GET ${this.#route} must answer with url, token and version in JSON`, error)
    }
  }

  async #request(init, moreHeaders) {
    const { fetch = globalThis.fetch, credentials } = this.#options
    const headers = new Headers(await valueOf(this.#options.headers))
    new Headers(moreHeaders).forEach((value, name) => headers.set(name, value))
    if (init.body) headers.set('Content-Type', 'application/json')
    const response = await fetch(this.#route, { ...init, headers, credentials, signal: AbortSignal.timeout?.(TIMEOUT_MS) })
    const text = await response.text()
    if (response.ok) return text
    const error = responseError(response, text)
    const mayPass = response.status >= 500 || (init.method === 'GET' && response.status === 429)
    throw mayPass ? error : errorOf('refused', error)
  }
}

async function repeat(request, options) {
  const retries = new Retries(new Credential(), options)
  for (;;) {
    throwIfAborted(options.signal)
    try {
      return await request()
    } catch (error) {
      await retries.after(error).catch((last) => {
        throw last.code === 'unreachable' ? errorOf(last.code, error) : last
      })
    }
  }
}

export function deletedError() {
  return new StreamError('refused', 'this chat has been deleted', { status: 410 })
}

function errorOf(code, cause) {
  const what = code === 'refused' ? 'has refused the request' : 'is not available'
  return new StreamError(code, `the backend ${what}: ${cause.message}`, cause)
}

/** Returns an option that is a value, or a function that gives one. */
export function valueOf(option) {
  return typeof option === 'function' ? option() : option
}
