/** Sends a writer's requests to a stream's URL. Each may be repeated, and is until it gets an answer. */

import { checkNoOthers, checkRetryMs, concealed } from './arguments.js'
import { addressOf, checkedFetch, notAStream, parseJson, readUrl, responseError } from './http.js'
import { abort, reasonOf, throwIfAborted, unlessAborted } from './platform.js'
import { QUIET_MS, SilenceDetector } from './resume.js'
import { Credential, RETRY_MS_DEFAULT, Retries, StreamError } from './retries.js'

const TIMEOUT_MS = 12000 // a node lets a request wait 10 s for a leader
const SMALL_BODY_LENGTH_MAX = 16384
const UPLOAD_LENGTH_PER_MS = 100 // a larger body gets the time that it needs at 100 kB/s
const PAUSE_MS_MAX = 1000 // readers wait meanwhile

export class Endpoint {
  #credential
  #fetch
  #retryMs
  #silence = new SilenceDetector()

  /**
   * @param {string | URL} url
   * @param {Omit<import('./writer.js').CreateOptions, 'ttl' | 'signal'>} options
   */
  constructor(url, { secret, token, fetch, retryMs = RETRY_MS_DEFAULT, ...others }) {
    checkNoOthers(others)
    this.url = addressOf(url)
    if (secret !== undefined && token !== undefined) {
      throw new TypeError('only one of secret and token must be given, got both')
    }
    const isSecret = typeof secret === 'string' && /^[ -~]+$/.test(secret.trim())
    if (secret !== undefined && !isSecret) {
      throw new TypeError(`secret must be the app's secret, in printable ASCII, got ${concealed(secret)}`)
    }
    checkRetryMs(retryMs)
    this.identity = secret ?? token
    this.#credential = new Credential(this.identity)
    this.#fetch = checkedFetch(fetch)
    this.#retryMs = retryMs
  }

  /** Posts a request with the header Stream-Writer, and returns the fields of its reply. */
  async ask(action, { headers, ...request }) {
    const { text } = await this.send('POST', { ...request, headers: { 'Stream-Writer': action, ...headers } })
    const reply = parseJson(text)
    const isOfNode = action === 'renew' ? Array.isArray(reply?.writers) : typeof reply?.outcome === 'string'
    if (!isOfNode) throw notAStream()
    return reply
  }

  /** Returns the messages that the stream has now. */
  async readAll(signal) {
    const { messages } = await this.read({ signal })
    return messages
  }

  /**
   * Returns the `messages` from an offset to the tail, and the `headers` of their last page.
   *
   * @param {{ offset?: string, signal?: AbortSignal }} options
   */
  async read({ offset, signal } = {}) {
    let url = offset ? readUrl(this.url, { offset }) : this.url
    const pages = []
    for (;;) {
      const { text, headers } = await this.send('GET', { url, signal })
      if (!headers.has('stream-next-offset')) throw notAStream()
      pages.push(parseJson(text))
      if (headers.has('stream-up-to-date')) return { messages: pages.flat(), headers }
      url = readUrl(this.url, { offset: headers.get('stream-next-offset') })
    }
  }

  /** Returns the `text` and `headers` of a successful response. Throws a StreamError, or the signal's reason. */
  async send(method, request) {
    const { signal, timeoutMs = TIMEOUT_MS, retryMs = this.#retryMs, pauseMsMax = PAUSE_MS_MAX } = request
    const retries = new Retries(this.#credential, { signal, retryMs, pauseMsMax })
    for (;;) {
      throwIfAborted(signal)
      try {
        return await withTimeout(timeoutMs, signal, (limited) => this.#sendOnce(method, request, limited))
      } catch (error) {
        await retries.after(error)
      }
    }
  }

  async #sendOnce(method, { url = this.url, headers = {}, body, waitMs = 0 }, signal) {
    const all = { 'Content-Type': 'application/json', ...headers, ...(await this.#credential.headers()) }
    const given = Object.entries(all).filter(([, value]) => value !== undefined)
    const texts = Object.fromEntries(given.map(([name, value]) => [name, String(value)]))
    const responding = unlessAborted(this.#fetch(url, { method, headers: texts, body, signal, cache: 'no-store' }), signal)
    const response = await this.#silence.watch(responding, expectationOf(body?.length ?? 0, waitMs))
    const text = await response.text()
    if (response.ok) return { text, headers: response.headers }
    throw errorOf(response, text)
  }
}

/** Returns when a response is overdue, as options of `SilenceDetector`. A node holds a renewal for `waitMs`. */
function expectationOf(bodyLength, waitMs) {
  if (waitMs) return { quietMs: waitMs }
  return bodyLength > SMALL_BODY_LENGTH_MAX ? { quietMs: QUIET_MS + bodyLength / UPLOAD_LENGTH_PER_MS } : { isAnswer: true }
}

/** Calls `run` with a signal that aborts after the time, with the given one, or when `run` fails. */
async function withTimeout(ms, signal, run) {
  const aborter = new AbortController()
  const onAbort = () => abort(aborter, reasonOf(signal))
  const onTimeout = () => abort(aborter, new Error(`no response came within ${ms / 1000} s: check the URL and the network`))
  const timer = setTimeout(onTimeout, ms)
  signal?.addEventListener('abort', onAbort)
  try {
    return await unlessAborted(run(aborter.signal), aborter.signal)
  } catch (error) {
    abort(aborter, error)
    throw error
  } finally {
    clearTimeout(timer)
    signal?.removeEventListener('abort', onAbort)
  }
}

function errorOf(response, text) {
  const error = responseError(response, text)
  if (error.errorCode !== 'producer_incomplete') return error // without Stream-Writer, a take looks like a producer's append
  return new StreamError('unsupported', `a proxy must forward the Stream-Writer header. The reply was: ${error.message}`, error)
}
