/** A page's requests to its own backend: one for access to the conversation, and one for each turn. */

import { addressOf, responseError } from './http.js'
import { Credential, Retries, StreamError } from './retries.js'

const TIMEOUT_MS = 60000 // a question may carry images
const SEND_RETRY_MS = 5000 // the user waits

export class Backend {
  url // of the conversation at the bus, after the first token
  #route
  #options
  #token
  #renewal

  constructor(route, options) {
    this.#route = route
    this.#options = options
  }

  /** Returns the token that all readers share. Those that are refused together cause one request. */
  token = async (refusal) => {
    if (refusal || !this.#token) {
      this.#renewal ??= this.#renew().finally(() => (this.#renewal = undefined))
      await this.#renewal
    }
    return this.#token
  }

  /** Gets the URL and the first token. Tries until the backend answers. */
  connect(signal, onError) {
    return repeat(this.token, { signal, retryMs: Infinity, onRetry: (error) => onError(errorOf('unreachable', error)) })
  }

  /** Posts a turn. That may be repeated, since the backend knows it by its id. */
  async send(fields, headers) {
    const body = JSON.stringify({ ...(await valueOf(this.#options.body)), ...fields })
    await repeat(() => this.#request({ method: 'POST', body }, headers), { retryMs: SEND_RETRY_MS })
  }

  async #renew() {
    const text = await this.#request({ method: 'GET', cache: 'no-store' })
    try {
      const { url, token } = JSON.parse(text)
      this.url = addressOf(url)
      this.#token = token.trim()
    } catch (error) {
      throw new StreamError('unreadable', `GET ${this.#route} must answer with url and token in JSON`, error)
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
    try {
      return await request()
    } catch (error) {
      await retries.after(error).catch((last) => {
        throw last.code === 'unreachable' ? errorOf(last.code, error) : last
      })
    }
  }
}

function errorOf(code, cause) {
  const what = code === 'refused' ? 'has refused the request' : 'is not available'
  return new StreamError(code, `the backend ${what}: ${cause.message}`, cause)
}

/** Returns an option that is a value, or a function that gives one. */
export function valueOf(option) {
  return typeof option === 'function' ? option() : option
}
