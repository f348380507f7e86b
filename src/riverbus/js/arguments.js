/** Checks of arguments that several functions share, and how an error shows what it was given. */

const QUOTED_LENGTH_MAX = 80

/** Returns the type of a value, or the class of an object. */
export function typeOf(value) {
  if (value === null) return 'null'
  return (typeof value === 'object' && value.constructor?.name) || typeof value
}

/** Returns a number, a boolean or the start of a string as it is written, and the type of anything else. */
export function quoted(value) {
  if (['number', 'boolean'].includes(typeof value)) return String(value)
  if (typeof value !== 'string') return typeOf(value)
  const start = JSON.stringify(value.slice(0, QUOTED_LENGTH_MAX))
  return value.length > QUOTED_LENGTH_MAX ? `${start}... (${value.length} characters)` : start
}

/** Describes a value that may be a secret, or hold one, without showing it. */
export function concealed(value) {
  return typeof value === 'string' ? `a string of ${value.length} characters` : typeOf(value)
}

export function checkFunction(name, value) {
  if (typeof value !== 'function') throw new TypeError(`${name} must be a function, got ${typeOf(value)}`)
}

export function checkRetryMs(retryMs) {
  if (!(retryMs >= 0)) throw new RangeError(`retryMs must be 0 or more milliseconds, got ${quoted(retryMs)}`)
}

/** Throws if any option is left after the known ones were taken. */
export function checkNoOthers(others) {
  const [unknown] = Object.keys(others)
  if (unknown) throw new TypeError(`there is no option ${unknown}: check its spelling, or remove it`)
}
