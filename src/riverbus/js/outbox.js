/** Holds a writer's messages until the bus has them, in batches that each fit one request. */

import { typeOf } from './arguments.js'

const MIB = 1024 * 1024
const BODY_BYTES_MAX = 8 * MIB
const BATCH_BYTES_MAX = MIB / 2 // a message and its comma have two bytes or more, and a body may have 262,144
const FULL_BYTES = MIB // above this, `append` waits
const BYTES_MAX = 64 * MIB // for a program that does not await `append`
const NOT_JSON = [ArrayBuffer, Blob, Map, Promise, Set] // JSON.stringify would turn each into {}

const encoder = new TextEncoder()

export class Outbox {
  #batches = []
  #bytes = 0

  get length() {
    return this.#batches.length
  }

  get isFull() {
    return this.#bytes > FULL_BYTES
  }

  get first() {
    return this.#batches[0]
  }

  get last() {
    return this.#batches.at(-1)
  }

  /** Adds a message to the last batch, or to a new one. Throws if it can't be sent. */
  add(message) {
    const text = jsonOf(message)
    const size = encoder.encode(text).length
    const sizeMax = text.startsWith('[') ? BODY_BYTES_MAX - '[]'.length : BODY_BYTES_MAX
    if (size > sizeMax) throw new RangeError(`a message must have at most ${sizeMax} bytes as JSON, got ${size}`)
    if (this.#bytes + size > BYTES_MAX) {
      throw new RangeError(`unsent messages must not exceed ${BYTES_MAX} bytes: await each append`)
    }
    const bytes = size + ','.length
    if (!this.last?.hasRoomFor(bytes)) this.#batches.push(new Batch())
    this.last.texts.push(text)
    this.last.bytes += bytes
    this.#bytes += bytes
  }

  /** Adds the mark of a step, which is a batch without messages. */
  addStep(name) {
    this.#batches.push(new Batch(name))
  }

  /** Removes the first batch, which the bus has stored. */
  confirm(lastId) {
    const batch = this.#batches.shift()
    this.#bytes -= batch.bytes
    batch.resolve(lastId)
  }

  /** Drops all batches, and throws the error at those who wait for one. */
  drop(error) {
    for (const batch of this.#batches.splice(0)) batch.reject(error)
    this.#bytes = 0
  }
}

class Batch {
  texts = []
  bytes = 0
  isAwaited = false
  #isSealed = false

  constructor(step) {
    this.step = step
    this.stored = handled(new Promise((resolve, reject) => Object.assign(this, { resolve, reject })))
  }

  hasRoomFor(bytes) {
    return !this.step && !this.#isSealed && this.bytes + bytes <= BATCH_BYTES_MAX
  }

  /** Returns the request's body. The batch then takes no further message. */
  seal() {
    if (this.step) return undefined
    this.#isSealed = true
    const hasRoomForBrackets = this.bytes < BODY_BYTES_MAX
    return hasRoomForBrackets ? `[${this.texts.join(',')}]` : this.texts[0]
  }

  /** Returns the id of the message that was added last, once it is stored. A request's ids are consecutive. */
  async idOfNewest() {
    const count = this.texts.length
    const [ms, lastSeq] = (await this.stored).split('-')
    return `${ms}-${BigInt(lastSeq) - BigInt(this.texts.length - count)}`
  }
}

/** Returns the promise, which nobody has to await now: `writeStream` reports its error too. */
export function handled(promise) {
  promise.catch(() => {})
  return promise
}

function jsonOf(message) {
  const losesContent = ArrayBuffer.isView(message) || NOT_JSON.some((type) => message instanceof type)
  const text = losesContent ? undefined : JSON.stringify(message)
  if (text === undefined) throw new TypeError(`a message must be a JSON value, got ${typeOf(message)}`)
  return text
}
