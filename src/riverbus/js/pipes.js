/** Feeds an attempt from models, and closes them. A pipe's failure is the answer's, unless the program awaits it. */

import { typeOf } from './arguments.js'
import { handled } from './outbox.js'
import { ASYNC_ITERATOR, throwIfAborted, unlessAborted } from './platform.js'

export class Pipes {
  #attempt
  #running = new Set()
  #unawaited = new Set()

  constructor(attempt) {
    this.#attempt = attempt
  }

  start(source) {
    const piping = pipe(source, this.#attempt)
    this.#running.add(piping)
    this.#unawaited.add(piping)
    const result = handled(piping.finally(() => this.#running.delete(piping)))
    return watched(result, () => this.#unawaited.delete(piping))
  }

  /** Waits for the pipes that the program has left behind. Throws if one fails, or has failed. */
  async finish() {
    do await Promise.all([...this.#unawaited, ...this.#running])
    while (this.#running.size)
  }
}

/** Makes a promise, and those that are chained to it, report when something waits for both of their outcomes. */
function watched(promise, onAwait) {
  const plain = () => Promise.prototype.then.call(promise)
  return Object.assign(promise, {
    constructor: Object, // `await` calls `then` only if this is not Promise
    // oxlint-disable-next-line no-thenable -- it must notice whether it is awaited
    then(onValue, onError) {
      if (onValue && onError) onAwait()
      return watched(plain().then(onValue, onError), onAwait)
    },
    finally: (onEnd) => watched(plain().finally(onEnd), onAwait),
  })
}

/** Appends each item of a source. If the attempt ends first, closes the source, and does not wait for it. */
async function pipe(source, attempt) {
  const iterator = iteratorOf(source)
  try {
    for (;;) {
      throwIfAborted(attempt.signal)
      const { done, value } = await unlessAborted(iterator.next(), attempt.signal)
      if (done) return
      await attempt.append(value)
    }
  } catch (error) {
    handled(close(source, iterator))
    throw error
  }
}

/** Closes a source. A generator returns only after its next item, so a silent model's connection is ended directly. */
async function close(source, iterator) {
  const returning = iterator.return?.()
  source.controller?.abort?.() // the streams of OpenAI's SDK, and of those like it
  source.destroy?.() // the streams of Node.js
  await returning
}

function iteratorOf(source) {
  if (typeof source?.getReader === 'function') {
    const reader = source.getReader() // unlike the stream's iterator, it cancels during a read
    return { next: () => reader.read(), return: () => reader.cancel() }
  }
  const iterate = source?.[ASYNC_ITERATOR] ?? source?.[Symbol.iterator]
  if (iterate && typeof source !== 'string') return iterate.call(source)
  throw new TypeError(`pipe must get an iterable of messages, an async iterable or a ReadableStream, got ${typeOf(source)}`)
}
