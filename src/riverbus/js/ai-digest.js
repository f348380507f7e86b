/**
 * Computes the checksum by which a backend detects that its route has changed the messages that a browser posted. The
 * checksum does not protect against forgery.
 */

import { canonicalJson } from './ai-messages.js'

/** Returns a checksum that survives a queue's JSON. It needs no `crypto.subtle`, which pages on plain HTTP lack. */
export function digestOf(messages) {
  const text = canonicalJson(messages)
  let [first, second] = [0, 0] // the text as a polynomial, modulo two primes. No product exceeds 2 ** 53
  for (let index = 0; index < text.length; index++) {
    const unit = text.charCodeAt(index)
    first = (first * 65599 + unit) % 2147483647
    second = (second * 92821 + unit) % 2147483629
  }
  return `${text.length}-${first}-${second}`
}
