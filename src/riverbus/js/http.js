/**
 * The URLs, requests and responses of readers and writers.
 *
 * A URL stays a string. Depending on its version, React Native's `URL` appends a slash, which names another stream,
 * and most of its methods throw.
 */

import { checkFunction, concealed, quoted, typeOf } from './arguments.js'
import { StreamError, describeResponse } from './retries.js'

const ABSOLUTE = /^https?:\/\/([^/?#]+)/i
const APP_AND_NAME = /^(https?:\/\/[^/?]+[^?]*?(?:\/streams)+\/[^/?]+\/)([^?]+)/i // a proxy's prefix may be /streams
const URL_TOKEN = /\?(?:.*&)?token=([^&]+)/
const READ_PARAMETER = /^(offset|live|cursor|keepalive)(=|$)/
export const POLL_QUIET_MS = 4500 // a node ends a long poll with `keepalive=1` after 4 s (STREAM_KEEPALIVE_POLL_S in limits.py)

/** Returns a stream's absolute URL, without a fragment. Throws if no request to it could succeed. */
export function addressOf(url) {
  if (typeof url !== 'string' && !(url instanceof URL)) {
    throw new TypeError(`a stream's URL must be a string or a URL, got ${typeOf(url)}`)
  }
  const [given] = String(url).trim().split('#')
  const base = globalThis.location?.href
  const address = base && !ABSOLUTE.test(given) ? new URL(given, base).href : given
  const [, host] = ABSOLUTE.exec(address) ?? []
  if (!host) throw new TypeError(`a stream's URL must begin with http:// or https:// and a host, got ${concealed(given)}`)
  if (host.includes('@')) throw new TypeError("a stream's URL must have no user or password: pass the option token instead")
  if (!isUrl(address)) throw new TypeError(`a stream's URL must have a valid host and port, got ${quoted(host)}`)
  return address
}

/** Stands in for `URL.canParse`, which React Native lacks. */
function isUrl(address) {
  try {
    return Boolean(new URL(address))
  } catch {
    return false
  }
}

export function originOf(address) {
  return ABSOLUTE.exec(address)?.[0]
}

/** Splits a stream's address. Where a proxy hides `/streams/KEY/`, the origin stands for the app, and there is no name. */
export function partsOf(address) {
  const [, appUrl, name] = APP_AND_NAME.exec(address) ?? []
  return { appUrl: appUrl ?? originOf(address), name, urlToken: URL_TOKEN.exec(address)?.[1] }
}

/** Returns the URL of a read. Parameters without a value are left out, and those of others, such as `token`, stay. */
export function readUrl(address, parameters) {
  const [path, query = ''] = address.split(/\?(.*)/)
  const kept = query.split('&').filter((pair) => pair && !READ_PARAMETER.test(pair))
  const given = Object.entries(parameters).filter(([, value]) => value)
  const added = given.map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
  return `${path}?${[...kept, ...added].join('&')}`
}

/**
 * Returns a `fetch` that may be called as a method, which a browser's may not, and that checks its result.
 *
 * @param {(url: string, init: RequestInit) => Promise<Response>} fetch
 */
export function checkedFetch(fetch = globalThis.fetch) {
  checkFunction('fetch', fetch)
  return async (url, init) => {
    const response = await fetch(url, init)
    const isResponse = typeof response?.text === 'function' && typeof response.headers?.get === 'function'
    if (!isResponse) throw new StreamError('unreadable', `fetch must return a Response, got ${typeOf(response)}`)
    return response
  }
}

/** Returns the error that stands for a response, with its `status`, `text`, `headers`, and the bus's `errorCode`. */
export function responseError({ status, headers }, text) {
  const fields = { name: 'FetchError', status, text, headers: Object.fromEntries(headers) }
  return Object.assign(new Error(describeResponse(fields)), fields, { errorCode: fields.headers['riverbus-error'] })
}

/** Returns whether an error is this refusal of the bus, and not another with its status, such as a proxy's. */
export function isRefusal(error, code) {
  return error?.errorCode === code
}

export function notAStream() {
  return new StreamError('unreadable', 'the response is not that of a JSON stream: check the URL')
}

export function parseJson(text) {
  try {
    return JSON.parse(text)
  } catch {
    throw notAStream()
  }
}
