/** A backend's part: the writer of streams, and tokens, with the claims and limits of messages/tokens.py. */

import { Buffer } from 'node:buffer'
import { createHmac } from 'node:crypto'

export { StreamError } from './retries.js'
export * from './writer.js'

const TOKEN_BYTES_MAX = 8192
const RIGHTS_MAX = 100
const TTL_S_MAX = 86400
const USER_LENGTH_MAX = 128

export function createToken(secret, options = {}) {
  if (typeof secret !== 'string' || !secret) throw new TypeError("createToken needs the app's secret")
  if (typeof options !== 'object') throw new TypeError('createToken takes its options as an object')
  const { user, read, write, subscribe, stop, info, ttl = 3600, ...others } = options
  const [unknown] = Object.keys(others)
  if (unknown) throw new TypeError(`createToken has no option ${unknown}`)
  const isValidTtl = typeof ttl === 'number' && ttl >= 1 && ttl <= TTL_S_MAX
  if (!isValidTtl) throw new RangeError(`ttl is a number of seconds from 1 to ${TTL_S_MAX}`)

  const iat = Math.floor(Date.now() / 1000)
  const rights = rightsOf({ read, write, subscribe, stop })
  const claims = { iat, exp: iat + Math.floor(ttl), sub: subjectOf(user), info: info ?? undefined, rights }
  const signed = `${encode({ alg: 'HS256', typ: 'JWT' })}.${encode(claims)}`
  const token = `${signed}.${createHmac('sha256', secret).update(signed).digest('base64url')}`
  if (token.length > TOKEN_BYTES_MAX) throw new RangeError(`a token may have ${TOKEN_BYTES_MAX} bytes`)
  return token
}

function subjectOf(user) {
  if (user == null) return undefined
  if (Number.isSafeInteger(user)) return user
  if (typeof user !== 'string') throw new TypeError('user is a string or a safe integer')
  if (!user || [...user].length > USER_LENGTH_MAX || user.includes('\n')) {
    throw new RangeError(`user has 1 to ${USER_LENGTH_MAX} characters, and no line break`)
  }
  return user
}

function rightsOf(given) {
  const rights = {}
  for (const [kind, names] of Object.entries(given)) {
    // A lone string is one right. Its characters would be many, and its `*` would allow everything.
    const list = typeof names === 'string' ? [names] : [...(names ?? [])]
    if (!list.every(isRight)) throw new TypeError(`each right of ${kind} is a name, or a prefix with one * at its end`)
    if (list.length) rights[kind] = list
  }
  const count = Object.values(rights).flat().length
  if (count > RIGHTS_MAX) throw new RangeError(`a token may have ${RIGHTS_MAX} rights in all`)
  return rights
}

function isRight(name) {
  return typeof name === 'string' && name !== '' && !name.slice(0, -1).includes('*')
}

function encode(part) {
  return Buffer.from(JSON.stringify(part)).toString('base64url')
}
