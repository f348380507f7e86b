/**
 * Records when a tool that the provider runs itself, such as an MCP tool, may be taking effect.
 *
 * The backend cannot delay such a call until the call is in the journal, and some providers report the call only after
 * running it. The journal therefore records an unguarded *span*, which is a period in which the tool may run.
 *
 * A span opens before a request that may offer such a tool is sent. If the backend did not see the offer, the span
 * opens at the call's first chunk. The span closes when the journal contains all of the response's calls, or when the
 * provider has rejected the request. An answer with an open span is never retried.
 */

import { hasErrorStatus } from './failures.js'

export class ProviderCalls {
  #journal
  #transcript
  #isSafe
  #count = 0
  #open = new Set()
  #ofNewestRequest // its span, if it has one
  #ofChunks // the span of calls that no request has offered. It ends with their step
  #isInStep = false

  constructor(journal, transcript, isSafe) {
    this.#journal = journal
    this.#transcript = transcript
    this.#isSafe = isSafe
  }

  get mayBeRunning() {
    return this.#open.size > 0
  }

  onRequest() {
    this.#ofNewestRequest = undefined
  }

  /** Opens the span of a request that is about to be sent. */
  async open() {
    this.#ofNewestRequest = await this.#openSpan()
    return this.#ofNewestRequest
  }

  async close(span, chunks) {
    if (span.isClosing) return
    span.isClosing = true
    await this.#journal.write({ type: 'guarded', span: span.id }, chunks)
    this.#open.delete(span)
  }

  /** Takes the content of a complete response. Its chunks may still be on their way through the app's transforms. */
  async onResponse(span, content) {
    span.parts = content.filter(({ providerExecuted, toolName }) => providerExecuted && !this.#isSafe(toolName))
    await this.#closeShown()
  }

  /** Takes a chunk that the transcript has just received, and its call if it has one. */
  async onChunk({ type, providerExecuted }, call) {
    if (type === 'start-step' || type === 'finish-step') this.#isInStep = type === 'start-step'
    const isUnsafe = call && providerExecuted && !this.#isSafe(call.toolName)
    if (isUnsafe && !this.mayBeRunning) this.#ofChunks = await this.#openSpan()
    if (type === 'finish-step' && this.#ofChunks) await this.close(this.#ofChunks, this.#transcript.chunks)
    if (call) await this.#closeShown()
  }

  /** Closes the span of a request that the provider has refused before any response began. */
  async onFailure(error) {
    const span = this.#ofNewestRequest
    if (span && !span.parts && !this.#isInStep && hasErrorStatus(error)) await this.close(span)
  }

  async #openSpan() {
    const span = { id: ++this.#count, firstCall: this.#transcript.calls.length }
    await this.#journal.write({ type: 'unguarded', provisional: true, span: span.id })
    this.#open.add(span)
    return span
  }

  /** Closes the spans whose calls and results the answer shows, so that a later attempt would keep them. */
  async #closeShown() {
    const { calls, chunks } = this.#transcript
    for (const span of this.#open) {
      const isShown = ({ type, toolCallId }) => {
        const call = this.#transcript.newest(toolCallId)
        return type === 'tool-call' ? calls.includes(call, span.firstCall) && call.state !== 'streaming' : call?.state === 'finished'
      }
      if (span.parts?.every(isShown)) await this.close(span, span.parts.length ? chunks : undefined)
    }
  }
}
