/** Reads what `generate` has returned as the chunks of one message. Throws where the SDK only reports a failure. */

import { toUIMessageStream } from 'ai'
import { hasErrorStatus, modelFailure } from './failures.js'
import { withId } from './transcript.js'
import { quoted, typeOf } from '../arguments.js'
import { handled } from '../outbox.js'
import { unlessAborted } from '../platform.js'
import { sleep } from '../retries.js'

const START_WAIT_MS = 250 // so long, an app's first data parts wait for the start chunk with the message's id
const LEADING_CHUNKS_MAX = 1000

export class Output {
  #guard
  #reader
  #isOfStreamText
  #reading // a read whose chunk nobody has taken yet
  #errors = [] // of the result of streamText, whose chunks hide them

  constructor(result, guard) {
    this.#guard = guard
    const parts = result?.stream
    const chunks = parts ? toUIMessageStream({ stream: parts.pipeThrough(this.#notingErrors()) }) : result
    if (!chunks?.[Symbol.asyncIterator]) {
      throw new TypeError(`generate must return the result of streamText, or a stream of chunks, got ${typeOf(result)}`)
    }
    this.#isOfStreamText = Boolean(parts)
    guard.showsToolErrors = this.#isOfStreamText // an app that makes its own chunks may hide them
    // @ts-expect-error: Node.js has ReadableStream.from, and the DOM's types lack it
    this.#reader = (chunks instanceof ReadableStream ? chunks : ReadableStream.from(chunks)).getReader()
  }

  /** Passes all chunks to the guard, behind a start. Without a fixed `id`, `chooseId` gets the one that the model proposes. */
  async pipe(naming) {
    const { id, chooseId, hasStarted } = naming
    try {
      const { start, leading } = await this.#readStart(id === undefined)
      const messageId = id ?? chooseId(start?.messageId)
      if (start || !hasStarted) await this.#guard.pass({ ...start, type: 'start', messageId })
      for (const chunk of leading) await this.#guard.pass(chunk)
      for (let chunk = await this.#read(); chunk; chunk = await this.#read()) await this.#guard.pass(withId(chunk, messageId))
    } catch (error) {
      handled(this.#reader.cancel())
      throw error
    }
  }

  /** Returns the `start` chunk if it comes first. With `mayWait`, it may come behind `leading` data parts. */
  async #readStart(mayWait) {
    const leading = []
    const mayLead = (chunk) => mayWait && chunk?.type.startsWith('data-') && leading.length < LEADING_CHUNKS_MAX
    let timeout
    let next = await this.#peek()
    while (mayLead(next)) {
      leading.push(await this.#read())
      timeout ??= sleep(START_WAIT_MS)
      next = await Promise.race([timeout, this.#peek()])
    }
    return { leading, start: next?.type === 'start' ? await this.#read() : undefined }
  }

  async #read() {
    const chunk = await this.#peek()
    this.#reading = undefined
    return chunk
  }

  #peek() {
    this.#reading ??= handled(this.#next())
    return this.#reading
  }

  async #next() {
    const { signal } = this.#guard
    signal.throwIfAborted()
    const { done, value: chunk } = await unlessAborted(this.#reader.read(), signal)
    if (done) return undefined
    if (typeof chunk?.type !== 'string') {
      throw new TypeError(`each chunk from generate must have a string as its type, got ${quoted(chunk?.type)} in ${typeOf(chunk)}`)
    }
    const isFailure = ['error', 'abort'].includes(chunk.type) || (chunk.type === 'finish' && chunk.finishReason === 'error')
    const showsRequest = chunk.type === 'start-step' || (isFailure && !hasErrorStatus(this.#errors[0]))
    if (showsRequest && this.#isOfStreamText && !this.#guard.hasStreamRun) await this.#guard.onUnseenRequest()
    if (isFailure) throw this.#failureOf(chunk)
    return chunk
  }

  #failureOf({ type, error, errorText, reason }) {
    const cause = this.#errors[0] ?? error ?? this.#guard.modelError
    const isWordedByApp = !this.#errors.length && this.#guard.hasStreamRun // unless the app words it, the SDK masks it
    const description = cause?.message ?? cause ?? errorText ?? reason ?? 'it gave no reason'
    const isEndedByApp = type === 'abort' && reason !== undefined // the SDK's report of the app's timeout or signal
    return Object.assign(modelFailure(description, cause, isWordedByApp ? errorText : undefined), { isFinal: isEndedByApp })
  }

  #notingErrors() {
    return new TransformStream({
      transform: (part, controller) => {
        if (part?.type === 'error') this.#errors.push(part.error)
        controller.enqueue(part)
      },
    })
  }
}
