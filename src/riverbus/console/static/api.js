// Asks the node. docs/reference/admin-api.md has the paths.
//
// The token stays in this tab. It is sent as a header and never as a cookie, so no other site can use it.

let token = sessionStorage.getItem('riverbus-token')

/** Whether the node answered the last request. */
export let isAnswering = true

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
  useToken(decodeURIComponent(found[1]))
  history.replaceState(null, '', '#/')
}

/** The node's reasons, in its own words. `status` is 0 if there was no answer. */
export class Refused extends Error {
  constructor(status, reasons) {
    super(reasons.join('; '))
    this.status = status
    this.reasons = reasons
  }
}

export const ask = (path, given = {}, signal = null) => send('GET', `${path}?${new URLSearchParams(given)}`, undefined, signal)

export const post = (path, given, signal = null) => send('POST', path, JSON.stringify(given), signal)

/** In users' data, an integer that JavaScript would round keeps its digits for `JSON.stringify`. */
const exactly = (_, value, { source = '' } = {}) =>
  (Number.isInteger(value) && !Number.isSafeInteger(value) && source ? JSON.rawJSON(source) : value)
const USERS_DATA = /\/(log|members)\?/

async function send(method, path, body, signal) {
  const late = AbortSignal.timeout(method === 'GET' ? 8000 : 20000) // a change may wait for a silent node's lease
  let answer, text
  try {
    answer = await fetch(path, {
      method,
      body,
      headers: token ? { authorization: `Bearer ${token}` } : {},
      credentials: 'omit',
      signal: signal ? AbortSignal.any([signal, late]) : late,
    })
    text = await answer.text()
    isAnswering = true
  } catch (error) {
    if (signal?.aborted) throw error
    isAnswering = false
    if (method === 'GET') throw new Refused(0, ['the node is not responding: check that it is running'])
    throw new Refused(0, ['the node did not respond: check whether the change was made before you try again'])
  }
  let said = text.trim()
  try {
    said = JSON.parse(text, USERS_DATA.test(path) ? exactly : undefined)
  } catch { /* refusals of tokens are plain text */ }
  if (!answer.ok) throw new Refused(answer.status, said.reasons ?? [String(said).slice(0, 300)])
  return said
}
