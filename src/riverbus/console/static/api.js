// Asks the node. docs/reference/admin-api.md has the paths.
//
// The token stays in this tab. It is sent as a header and never as a cookie, so no other site can use it.

import { TOKENS } from './text.js'

let token = sessionStorage.getItem('riverbus-token')

export const hasToken = () => token !== null

export function useToken(text) {
  token = text || null
  if (token) sessionStorage.setItem('riverbus-token', token)
  else sessionStorage.removeItem('riverbus-token')
}

/** `riverbus dev` prints an address that ends in `#token=...`: a fragment is in no log, and leaves the address at once. */
export function takeToken() {
  const found = /^#token=(.+)$/.exec(location.hash)
  if (!found) return
  try {
    useToken(decodeURIComponent(found[1]))
  } catch {
    useToken(found[1]) // it has a % that starts no escape
  }
  history.replaceState(null, '', '#/')
}

/** A header consists of bytes, so the token is sent in UTF-8. A header cannot contain control characters. */
const bearer = () => `Bearer ${Array.from(new TextEncoder().encode(token.replace(/\p{Cc}/gu, encodeURIComponent)), (byte) => String.fromCharCode(byte)).join('')}`

/** The node's reasons, in its own words. `status` is 0 if there was no answer. `isChange` is false for a read. */
export class Refused extends Error {
  constructor(status, reasons, isChange) {
    super(reasons.join('; '))
    this.status = status
    this.reasons = reasons
    this.isChange = isChange
  }
}

/** Views call `page.ask` instead, which tells the user when the data is not current. */
export const ask = (path, given = {}, signal = null) => send('GET', `${path}?${new URLSearchParams(given)}`, undefined, signal)

/**
 * Returns the `match` that finds a typed part of a name. Only `*` is a wildcard, so `cart[42]` and `what?` find themselves.
 *
 * The node first reads `\\` as a backslash and `\xff` as a byte, which is how it shows names, and then applies a pattern.
 */
export function namePattern(typed) {
  const text = typed.trim()
  const pattern = text.replace(/\\x[0-9a-f]{2}|\\\\?|[?[]/g, (found) => `\\\\${found === '\\' ? '\\\\' : found}`)
  return text === '' || text.includes('*') ? pattern : `*${pattern}*`
}

const changing = new Set()

/** Makes a change, unless the same change is still waiting for its answer. Leaving the view does not cancel a change. */
export async function post(path, given) {
  const body = JSON.stringify(given)
  if (changing.has(path + body)) throw new Refused(409, ['this action is already in progress'], true)
  changing.add(path + body)
  try {
    return await send('POST', path, body, null)
  } finally {
    changing.delete(path + body)
  }
}

const HAS_USERS_DATA = /\/(log|members)\?/
const USERS_FIELDS = new Set(['"data"', '"user_info"', '"events"'])

/** Turns the users' objects and arrays in an answer into strings, because parsing would round numbers and reorder keys. */
function withDataAsText(json) {
  const tokens = json.match(TOKENS) ?? []
  const parts = []
  for (let at = 0; at < tokens.length; at++) {
    const start = at
    const isData = '{['.includes(tokens[at]) && tokens[at - 1] === ':' && USERS_FIELDS.has(tokens[at - 2])
    for (let depth = Number(isData); depth > 0 && ++at < tokens.length;) depth += Number('{['.includes(tokens[at])) - Number('}]'.includes(tokens[at]))
    parts.push(isData ? JSON.stringify(tokens.slice(start, at + 1).join('')) : tokens[at])
  }
  return parts.join('')
}

async function send(method, path, body, signal) {
  const isChange = method !== 'GET'
  const late = AbortSignal.timeout(isChange ? 20000 : 8000) // a change may wait for a silent node's lease
  let answer, text
  try {
    answer = await fetch(path, {
      method,
      body,
      headers: token ? { authorization: bearer() } : {},
      credentials: 'omit',
      signal: signal ? AbortSignal.any([signal, late]) : late,
    })
    text = await answer.text()
  } catch (error) {
    if (signal?.aborted) throw error
    const advice = isChange ? 'check whether the change was made before you try again' : 'check that it is running'
    throw new Refused(0, [`the node did not respond: ${advice}`], isChange)
  }
  let said
  try {
    said = JSON.parse(HAS_USERS_DATA.test(path) ? withDataAsText(text) : text)
  } catch { // refusals of tokens are plain text, and so are a proxy's pages
    if (answer.ok) throw new Refused(answer.status, ['the response is not JSON: check the proxy in front of the node'], isChange)
  }
  if (!answer.ok) throw new Refused(answer.status, said?.reasons ?? [text.trim().slice(0, 300) || `the response has status ${answer.status}`], isChange)
  return said
}
