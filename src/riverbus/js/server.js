/** A backend's part: the writer of streams, and tokens, with the claims and limits of messages/tokens.py. */

import { Buffer } from 'node:buffer'
import { createHmac } from 'node:crypto'
import { checkNoOthers, concealed, quoted, typeOf } from './arguments.js'

export { StreamError } from './retries.js'
export * from './writer.js'

const TOKEN_BYTES_MAX = 8192
const RIGHTS_MAX = 100
const TTL_S_MAX = 86400
const USER_LENGTH_MAX = 128

/** @type {typeof import('./server.js').createToken} */
export function createToken(secret, options = {}) {
  if (typeof secret !== 'string' || !secret) {
    throw new TypeError(`createToken must get the app's secret as a string, got ${concealed(secret)}`)
  }
  if (typeof options !== 'object' || options === null) {
    throw new TypeError(`the options of createToken must be an object, got ${typeOf(options)}`)
  }
  const { user, read, write, subscribe, history, stop, info, ttl = 3600, ...others } = options
  checkNoOthers(others)
  const isValidTtl = typeof ttl === 'number' && ttl >= 1 && ttl <= TTL_S_MAX
  if (!isValidTtl) throw new RangeError(`ttl must be a number of seconds from 1 to ${TTL_S_MAX}, got ${quoted(ttl)}`)

  const iat = Math.floor(Date.now() / 1000)
  const rights = rightsOf({ read, write, subscribe, stop, history })
  const claims = { iat, exp: iat + Math.floor(ttl), sub: subjectOf(user), info: info ?? undefined, rights }
  const signed = `${encode({ alg: 'HS256', typ: 'JWT' })}.${encode(claims)}`
  const token = `${signed}.${createHmac('sha256', secret).update(signed).digest('base64url')}`
  if (token.length > TOKEN_BYTES_MAX) {
    throw new RangeError(`a token must have at most ${TOKEN_BYTES_MAX} bytes, got ${token.length}: shorten its info or rights`)
  }
  return token
}

function subjectOf(user) {
  if (user == null) return undefined
  if (Number.isSafeInteger(user)) return user
  if (typeof user !== 'string') throw new TypeError(`user must be a string or a safe integer, got ${quoted(user)}`)
  if (!user || [...user].length > USER_LENGTH_MAX || user.includes('\n')) {
    throw new RangeError(`user must have 1 to ${USER_LENGTH_MAX} characters and no line break, got ${quoted(user)}`)
  }
  return user
}

function rightsOf(given) {
  const rights = {}
  for (const [kind, names] of Object.entries(given)) {
    // A lone string is one right. Its characters would be many, and its `*` would allow everything.
    const list = typeof names === 'string' ? [names] : [...(names ?? [])]
    for (const name of list) checkRight(kind, name)
    if (list.length) rights[kind] = list
  }
  const count = Object.values(rights).flat().length
  if (count > RIGHTS_MAX) {
    throw new RangeError(`a token must have at most ${RIGHTS_MAX} rights in all, got ${count}: use a prefix with *`)
  }
  return rights
}

function checkRight(kind, name) {
  const isRight = typeof name === 'string' && name !== '' && !name.slice(0, -1).includes('*')
  if (!isRight) {
    throw new TypeError(`each entry of ${kind} must be a name, or a prefix with one * at its end, got ${quoted(name)}`)
  }
}

function encode(part) {
  return Buffer.from(JSON.stringify(part)).toString('base64url')
}
