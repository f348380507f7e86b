/**
 * The transport for the AI SDK's chats. ai.d.ts describes the interface.
 *
 * The `Follower` knows the backend's history, and the `Mirror` puts that into the chat. The `Sender` posts this page's
 * turns. The `Feeder` gives the chat their answers as chunks, so its callbacks and tools run on one device.
 *
 * The SDK's abort signal stops no answer, because `useChat` also aborts it when its component unmounts.
 */

import { Backend } from './ai-backend.js'
import { Feeder } from './ai-feeder.js'
import { Mirror } from './ai-mirror.js'
import { PageTools } from './ai-page-tools.js'
import { Recovery } from './ai-recovery.js'
import { checkNoOthers, quoted } from './arguments.js'
import { Follower } from './conversation-follower.js'
import { Reminder } from './conversation-reminder.js'
import { Sender } from './conversation-sender.js'
import { TURNS_DEFAULT, checkCount } from './conversation.js'

export { UNKNOWN_OUTCOME } from './ai-messages.js'
export { StreamError } from './retries.js'

const UPDATE_INTERVAL_MS = 40 // a writer sends its messages as often

export class ConversationTransport {
  state = {
    status: 'ready',
    error: undefined,
    ends: {},
    isLoading: true,
    isReconnecting: false,
    hasEarlier: false,
    isDeleted: false,
    unfinishedCalls: [],
  }
  #options
  #backend
  #tools
  #chat
  #onState
  #mirror
  #follower
  #sender
  #feeder
  #recovery
  #reminder
  #timer
  #lastExchange
  #abortedExchange
  #questionTurnId
  #stopError
  #clearedError

  /** @param {Partial<import('./ai.js').TransportOptions>} options */
  constructor({ id, api = '/api/chat', last = TURNS_DEFAULT, headers, body, credentials, fetch, ...more } = {}) {
    const { resume = false, runsTools = true, safeToRepeat = [], ...others } = more
    checkNoOthers(others)
    const isId = typeof id === 'string' && !['', '.', '..'].includes(id)
    if (!isId) throw new TypeError(`id must be a string that names the chat, got ${quoted(id)}`)
    checkCount('last', last)
    checkFlag('resume', resume)
    checkFlag('runsTools', runsTools)
    const areNames = Array.isArray(safeToRepeat) && safeToRepeat.every((name) => typeof name === 'string')
    if (!areNames) throw new TypeError(`safeToRepeat must be a list of tool names, got ${quoted(safeToRepeat)}`)
    const route = api.replace(/\/?(\?|$)/, (_, mark) => `/${encodeURIComponent(id)}${mark}`)
    this.#backend = new Backend(route, { headers, body, credentials, fetch })
    this.#tools = new PageTools({ runsTools, safeToRepeat })
    this.#options = { id, last, fetch, resume }
  }

  follow(chat, onState) {
    if (this.#chat) throw new TypeError('a transport must follow one chat at a time: make a ConversationTransport for each')
    const { id, last, fetch, resume } = this.#options
    const tools = this.#tools
    const mirror = new Mirror(chat)
    const follower = new Follower(this.#backend, fetch, { onChange: () => this.#update(), onProgress: () => this.#planUpdate() })
    const sender = new Sender(follower, mirror.responses)
    const feeder = new Feeder({ follower, mirror, tools, willResume: (exchange) => this.#recovery.willResume(exchange) })
    tools.follower = follower
    this.#chat = chat
    this.#onState = onState
    this.#mirror = mirror
    this.#follower = follower
    this.#sender = sender
    this.#feeder = feeder
    this.#recovery = new Recovery({ follower, sender, feeder, tools, responses: mirror.responses, resume, chatId: id })
    this.#reminder = new Reminder(follower)
    follower.load(last)
    return () => {
      this.#chat = undefined
      this.#timer = clearTimeout(this.#timer)
      follower.close()
    }
  }

  async sendMessages(request) {
    if (!this.#chat) throw new TypeError('the transport must follow its chat: call follow(chat), or use useConversation')
    const feeder = this.#feeder
    return feeder.maybeRespond(request) ?? feeder.answer(await this.#ask(request), request)
  }

  /** Tries again what has failed. Returns no stream, since running answers are followed anyway. */
  async reconnectToStream(options) {
    if (!this.#chat || this.#follower.isLoading) return null
    this.#reloadAfterFailure()
    await this.#recovery.retry(options)
    return null
  }

  loadEarlier = async () => {
    if (!this.#chat || !this.#follower.window.hasEarlier) return
    await this.#follower.load(this.#follower.questionCount + this.#options.last)
  }

  stop = async () => {
    if (!this.#follower) return
    const last = this.#exchanges.at(-1)
    this.#recovery.cancel()
    try {
      const stopping = [this.#sender.stop(), last && this.#tools.stop(last, this.#recovery.request)]
      this.#abortChat(last)
      await Promise.all(stopping)
      this.#stopError = undefined
    } catch (error) {
      this.#stopError = error
    }
    this.#update()
  }

  clearError = () => {
    this.#clearedError = this.state.error ?? this.#clearedError
    this.#chat?.clearError()
    this.#update()
  }

  /** Those of the history, and then those that the log lacks. */
  get #exchanges() {
    return [...this.#follower.view.exchanges, ...this.#sender.pending.map(({ exchange }) => exchange)]
  }

  /**
   * Ends the chat's request, so that the SDK neither runs another tool nor sends the outputs automatically.
   *
   * The chat's `stop` waits for a running tool, which may itself be waiting for our `stop`, so no caller awaits this.
   */
  async #abortChat(exchange) {
    if (exchange === this.#abortedExchange) return // an app may have replaced the chat's `stop` with one that calls ours
    this.#abortedExchange = exchange
    const mayRunTool = this.#feeder.isFeeding(exchange)
    await this.#chat?.stop?.()
    this.#update() // which collects the tool's output
    if (this.#chat && mayRunTool) await this.#recovery.keepOutputs(exchange)
  }

  #reloadAfterFailure() {
    if (this.#follower.hasFailed) this.#follower.load(Math.max(this.#options.last, this.#follower.questionCount))
  }

  #ask(request) {
    const { messages, messageId } = request
    const question = messages.find(({ id }) => id === messageId) ?? messages.at(-1)
    if (!question) throw new TypeError('the chat must have a message to send, got none: pass one to sendMessage')
    const dropped = this.#mirror.noteQuestion(question, messages)
    this.#recovery.request = request
    const asking = this.#sender.ask({ question, dropped, request })
    this.#reloadAfterFailure()
    return asking
  }

  #planUpdate() {
    if (this.#chat) this.#timer ??= setTimeout(() => this.#update(), UPDATE_INTERVAL_MS)
  }

  #update() {
    this.#timer = clearTimeout(this.#timer)
    if (!this.#chat) return
    const own = this.#mirror.inspect()
    const isPending = ({ id }) => this.#sender.pending.some(({ question }) => question.id === id && question.role === 'user')
    if (own) this.#follower.setOwn(own.filter((message) => !isPending(message)))
    if (!this.#follower.isLoading) {
      this.#forgetUnsentResponses()
      this.#updateMessages()
      this.#recovery.check()
      this.#reminder.check()
    }
    const last = this.#follower.view.exchanges.at(-1)
    if (last && this.#feeder.isFeeding(last) && this.#tools.isStopped(last)) this.#abortChat(last)
    this.#updateState()
  }

  /** Once a new question is recorded, outputs and approvals that were never sent give way to the backend's history. */
  #forgetUnsentResponses() {
    if (!this.#backend.opening || this.#sender.isSending) return
    const turnId = this.#follower.window.lastQuestionTurn?.id ?? null
    const isNew = this.#questionTurnId !== undefined && turnId !== this.#questionTurnId
    if (isNew) this.#mirror.forgetResponses()
    this.#questionTurnId = turnId
  }

  #updateMessages() {
    const { view } = this.#follower
    const isBuilding = (id) => this.#feeder.isFeeding(view.writerOf(id))
    const isShown = (message) => message.parts.length || isBuilding(message.id) || view.isExpired(message)
    this.#mirror.show(this.#backend.isDeleted ? [] : this.#sender.addTo(view.messages.filter(isShown)), isBuilding)
  }

  #updateState() {
    const exchanges = this.#exchanges
    if (!exchanges.some((each) => each.isRunning)) this.#stopError = undefined
    const next = this.#nextState(exchanges)
    const isErrorOver = exchanges.at(-1) !== this.#lastExchange || (this.state.error && !next.error)
    this.#lastExchange = exchanges.at(-1)
    if (isErrorOver) this.#chat.clearError()
    const isUnchanged = next.error === this.state.error && JSON.stringify(next) === JSON.stringify(this.state)
    if (isUnchanged) return
    this.state = next
    this.#onState?.(next)
  }

  #nextState(exchanges) {
    const { isLoading, isReconnecting, window } = this.#follower
    const { isBusy, unfinishedCalls } = this.#recovery
    const last = exchanges.at(-1)
    const isDecided = !isBusy && (!isLoading || this.state.error) && !this.#feeder.isFeeding(last)
    const latestError = this.#follower.error ?? this.#stopError ?? this.#recovery.error ?? (isDecided ? last?.error : undefined)
    const error = latestError === this.#clearedError ? undefined : latestError
    const ends = Object.fromEntries(exchanges.map(({ messageId, end }) => [messageId, end]))
    const flags = { isLoading, isReconnecting, hasEarlier: window.hasEarlier, isDeleted: this.#backend.isDeleted }
    return { status: this.#status(exchanges, error), error, ends, ...flags, unfinishedCalls }
  }

  #status(exchanges, error) {
    const running = exchanges.findLast((each) => each.isRunning || this.#feeder.isFeeding(each))
    const wasBusy = ['submitted', 'streaming'].includes(this.state.status)
    const isBusy = running && (wasBusy || !this.#follower.isLoading) // an answer that is loading may have ended long ago
    if (isBusy) return running.message?.parts.length ? 'streaming' : 'submitted'
    if (this.#recovery.isBusy) return 'submitted'
    return error ? 'error' : 'ready'
  }
}

function checkFlag(option, value) {
  if (['boolean', 'function'].includes(typeof value)) return
  throw new TypeError(`${option} must be true or false, or a function that returns one, got ${quoted(value)}`)
}
