/** Goes on with a last answer that nobody else will: its backend has gone, or the page that was to run its tools. */

import { valueOf } from './ai-backend.js'
import { callOf } from './ai-page-tools.js'
import { hasOutput } from './ai-tool-parts.js'
import { isStub } from './conversation.js'
import { throwIfAborted } from './platform.js'

const ASKER_WAIT_MS = 1000 // for the page that has asked to claim its calls
const CLAIMANT_WAIT_MS = 5000 // for a page that has claimed some to claim the rest: it needs all outputs to go on
const RESUMES_MAX = 3 // in a row: the answer itself may be what kills the backend
const INTERRUPTIONS = ['abandoned', 'cancelled']

export class Recovery {
  request // the chat's last, whose headers and body are used again
  unfinishedCalls = []
  #follower
  #sender
  #feeder
  #tools
  #responses
  #resumes
  #task // `{ exchange, aborter, isRunning, error }`, at most one for an exchange

  constructor({ follower, sender, feeder, tools, responses, resume, chatId }) {
    this.#follower = follower
    this.#sender = sender
    this.#feeder = feeder
    this.#tools = tools
    this.#responses = responses
    this.#resumes = resume
    this.request = { chatId, trigger: 'submit-message' }
    follower.signal.addEventListener('abort', () => this.cancel())
  }

  get isBusy() {
    return Boolean(this.#task?.isRunning)
  }

  get error() {
    return this.#task?.exchange === this.#last ? this.#task?.error : undefined
  }

  /** Begins what the last answer needs. */
  check() {
    const exchange = this.#last
    const isHandled = this.#task?.exchange === exchange
    const { isSending } = this.#sender
    if (!isHandled || isSending) this.cancel()
    this.unfinishedCalls = []
    if (isSending || exchange?.isRunning || this.#feeder.isFeeding(exchange)) return
    const { open, unfinished } = this.#sortCalls()
    this.unfinishedCalls = unfinished.map(callOf)
    if (isHandled || !exchange) return
    if (open.length) this.#begin(exchange, (signal) => this.#runOpenCalls(exchange, signal))
    else if (this.willResume(exchange)) this.#begin(exchange, (signal) => this.#resumeWhenBack(exchange, signal))
  }

  cancel() {
    if (!this.#task) return
    this.#task.isRunning = false
    this.#task.aborter.abort()
  }

  willResume(exchange) {
    const { window } = this.#follower
    const isWanted = valueOf(this.#resumes) && INTERRUPTIONS.includes(exchange.end)
    return isWanted && window.turns.slice(-RESUMES_MAX).filter(({ resumes }) => resumes).length < RESUMES_MAX
  }

  /** Does what has failed once more: it sends an unsent turn, resumes the last answer, or claims its calls. */
  async retry(options) {
    const { unsent, isSending } = this.#sender
    if (isSending) return
    const exchange = this.#last
    const isResumable = ['failed', ...INTERRUPTIONS].includes(exchange?.end)
    const former = unsent?.request ?? this.request
    const request = { ...former, headers: options?.headers ?? former.headers, body: options?.body ?? former.body }
    if (unsent) return this.#ask({ ...unsent, request })
    if (isResumable) return this.#resume(exchange, request)
    if (!this.isBusy) this.#task = undefined
    this.#follower.notify()
  }

  /** Records the outputs of tools that have outlasted a Stop, by a turn that gets no answer. */
  async keepOutputs(exchange) {
    const { view } = this.#follower
    const question = this.#lastMessage
    const hasOutputs = exchange === this.#last && question !== view.messages.at(-1) && question?.parts.some(hasOutput)
    if (!hasOutputs || this.#sender.isSending) return
    const request = { ...this.request, trigger: 'submit-message', messageId: question.id }
    await this.#sender.ask({ question, skipsAnswer: true, request }).catch(() => {}) // the sender keeps the error
  }

  get #last() {
    return this.#follower.view.exchanges.at(-1)
  }

  get #lastMessage() {
    const message = this.#follower.view.messages.at(-1)
    return message && this.#responses.addTo(message)
  }

  #sortCalls() {
    const message = this.#lastMessage
    return this.#tools.sort(message, message?.id === this.#last?.messageId ? this.#last : undefined)
  }

  async #begin(exchange, run) {
    const task = { exchange, aborter: new AbortController(), isRunning: true, error: undefined }
    this.#task = task
    try {
      await run(task.aborter.signal)
    } catch (error) {
      if (!task.aborter.signal.aborted) task.error = error
    }
    task.isRunning = false
    this.#follower.notify()
  }

  async #runOpenCalls(exchange, signal) {
    const isNeedless = () => signal.aborted || !this.#sortCalls().open.length
    await this.#follower.until(isNeedless, ASKER_WAIT_MS)
    if (this.#sortCalls().unfinished.length) await this.#follower.until(isNeedless, CLAIMANT_WAIT_MS)
    throwIfAborted(signal)
    const won = await this.#tools.claimOpen(this.#sortCalls().open, exchange, this.request, signal)
    this.#follower.notify() // which collects the outputs that the app has added meanwhile
    throwIfAborted(signal)
    const message = this.#lastMessage
    if (isStub(message)) this.#task = undefined // its calls are unknown until it has been fetched, so begin again then
    const chunks = this.#tools.handOver(message, won, exchange)
    if (chunks.length) await this.#feeder.replay(exchange, message, chunks, this.request)
  }

  async #resumeWhenBack(exchange, signal) {
    await this.#follower.backend.reopen(signal)
    throwIfAborted(signal)
    if (this.willResume(exchange)) await this.#resume(exchange, this.request)
  }

  #resume({ messageId }, request) {
    const question = { id: messageId, role: 'assistant', parts: [] }
    return this.#ask({ question, resumes: true, request: { ...request, trigger: 'submit-message', messageId } })
  }

  async #ask(turn) {
    const exchange = await this.#sender.ask(turn).catch(() => undefined) // the sender keeps the error
    if (!exchange) return
    await this.#follower.read(exchange) // which fetches a large question
    await this.#feeder.join(exchange, turn.request)
  }
}
