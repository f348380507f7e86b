/**
 * The transport for the AI SDK's chats. ai.d.ts describes the interface.
 *
 * A chat knows only the answers that it has asked for. It gets these as chunks, so its callbacks and client tools run
 * on one device. All other messages are put into it whole.
 *
 * The SDK's abort signal stops no answer, because `useChat` also aborts it when its component unmounts.
 */

import { Backend } from './ai-backend.js'
import { messagesOf } from './ai-messages.js'
import { checkNoOthers, quoted } from './arguments.js'
import { Follower } from './conversation-follower.js'
import { TURNS_DEFAULT, checkCount } from './conversation.js'
import { randomId } from './platform.js'

export { StreamError } from './retries.js'

const UPDATE_INTERVAL_MS = 40 // a writer sends its messages as often

export class ConversationTransport {
  state = { status: 'ready', error: undefined, ends: {}, isLoading: true, isReconnecting: false, hasEarlier: false }
  #backend
  #fetch
  #last
  #chat
  #onState
  #follower
  #timer
  #lastExchange
  #stopError
  #clearedError
  #given = new Map() // by its id, each message as the chat last got it
  #builtByChat = new WeakSet() // exchanges
  #rejoining = new WeakMap() // a request's metadata -> its exchange

  /** @param {Partial<import('./ai.js').TransportOptions>} options */
  constructor({ id, api = '/api/chat', last = TURNS_DEFAULT, headers, body, credentials, fetch, ...others } = {}) {
    checkNoOthers(others)
    const isId = typeof id === 'string' && !['', '.', '..'].includes(id)
    if (!isId) throw new TypeError(`id must be a string that names the chat, got ${quoted(id)}`)
    checkCount('last', last)
    const route = api.replace(/\/?(\?|$)/, (_, mark) => `/${encodeURIComponent(id)}${mark}`)
    this.#backend = new Backend(route, { headers, body, credentials, fetch })
    this.#fetch = fetch
    this.#last = last
  }

  follow(chat, onState) {
    if (this.#chat) throw new TypeError('a transport must follow one chat at a time: make a ConversationTransport for each')
    this.#chat = chat
    this.#onState = onState
    this.#follower = new Follower(this.#backend, this.#fetch, () => this.#planUpdate())
    this.#follower.load(this.#last)
    return () => {
      this.#chat = undefined
      this.#timer = clearTimeout(this.#timer)
      this.#follower.close()
    }
  }

  async sendMessages(request) {
    if (!this.#chat) throw new TypeError('the transport must follow its chat: call follow(chat), or use useConversation')
    const rejoined = this.#rejoining.get(request.metadata)
    this.#rejoining.delete(request.metadata)
    return this.#streamOf(rejoined ?? (await this.#ask(request)), request)
  }

  /** Follows again after an error. Returns no stream, since running answers are followed anyway. */
  async reconnectToStream() {
    if (this.#chat) this.#recover()
    return null
  }

  loadEarlier = async () => {
    if (!this.#chat || !this.#follower.hasEarlier) return
    await this.#follower.load(this.#last)
    this.#update()
  }

  stop = async () => {
    try {
      await this.#follower?.stop()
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

  #recover() {
    const { error, exchanges, turns } = this.#follower
    const hasFailed = error || exchanges.some((each) => each.isCutOff)
    if (hasFailed) this.#follower.load(Math.max(this.#last - turns.length, 0))
  }

  #ask({ chatId, messages, trigger, messageId, headers, body }) {
    const question = messages.find(({ id }) => id === messageId) ?? messages.at(-1)
    if (!question) throw new TypeError('the chat must have a message to send, got none: pass one to sendMessage')
    const isAskedAgain = (turn) => turn.question?.role === 'user' && [question.id, messageId].includes(turn.question.id)
    const turn = { id: randomId(), question, replaces: this.#follower.turns.find(isAskedAgain)?.id }
    this.#recover()
    const asking = this.#follower.ask(turn, () => {
      const history = this.#chat ? this.#updateMessages() : messages // it may have loaded since the question
      const count = question.role === 'user' ? history.findIndex(({ id }) => id === question.id) + 1 : history.length
      const said = history.slice(0, count).filter(({ parts }) => parts.length)
      return this.#backend.send({ ...body, id: chatId, messages: said, trigger, messageId, turn }, headers)
    })
    this.#update()
    return asking
  }

  #streamOf(exchange, request) {
    const takeBack = () => {
      this.#builtByChat.delete(exchange)
      this.#planUpdate()
    }
    if (!request.abortSignal?.aborted) this.#builtByChat.add(exchange)
    request.abortSignal?.addEventListener('abort', takeBack)
    return exchange.streamForChat((outcome) => {
      takeBack()
      if (outcome === 'restarted') setTimeout(() => this.#rejoin(exchange, request)) // after the SDK has ended the request
    })
  }

  /** Has the chat read the next attempt by a new request, because no chunk can empty a message. */
  #rejoin(exchange, { headers, body, abortSignal }) {
    const isWanted = this.#chat && !abortSignal?.aborted && this.#follower.exchanges.includes(exchange)
    if (!isWanted) return
    const metadata = {}
    this.#rejoining.set(metadata, exchange)
    const chat = this.#chat
    const messages = this.#updateMessages()
    setMessages(chat, () => [exchange.question]) // the SDK builds on its last message
    chat.sendMessage(undefined, { headers, body, metadata })
    setMessages(chat, () => messages)
  }

  #planUpdate() {
    if (this.#chat) this.#timer ??= setTimeout(() => this.#update(), UPDATE_INTERVAL_MS)
  }

  #update() {
    this.#timer = clearTimeout(this.#timer)
    if (!this.#chat) return
    const { exchanges, isLoading } = this.#follower
    if (!isLoading) this.#updateMessages()
    if (exchanges.at(-1) !== this.#lastExchange) this.#chat.clearError()
    this.#lastExchange = exchanges.at(-1)
    if (!exchanges.some((each) => each.isRunning)) this.#stopError = undefined
    const next = this.#nextState()
    const isUnchanged = next.error === this.state.error && JSON.stringify(next) === JSON.stringify(this.state)
    if (isUnchanged) return
    this.state = next
    this.#onState?.(next)
  }

  /** Puts the conversation into the chat, behind the messages that only the chat has. Returns them all. */
  #updateMessages() {
    const { exchanges } = this.#follower
    const latest = new Map(exchanges.map((each) => [each.messageId, each]))
    let merged
    setMessages(this.#chat, (present) => {
      const inChat = new Map(present.map((message) => [message.id, message]))
      const shared = messagesOf(exchanges).map((each) => this.#choose(each, inChat.get(each.id), latest.get(each.id)))
      for (const id of latest.keys()) if (!this.#given.has(id)) this.#given.set(id, undefined)
      merged = [...present.filter(({ id }) => !this.#given.has(id)), ...shared]
      return merged
    })
    return merged
  }

  /** Returns a message or the chat's version of it, which may have a tool's result, or come from a database. */
  #choose(message, ofChat, exchange) {
    const chatKnowsBetter = this.#builtByChat.has(exchange) || exchange?.end === 'expired'
    const isKnown = this.#given.get(message.id) === message
    this.#given.set(message.id, chatKnowsBetter ? undefined : message)
    return chatKnowsBetter || isKnown ? (ofChat ?? message) : message
  }

  #nextState() {
    const { exchanges, isLoading, isReconnecting, hasEarlier } = this.#follower
    const latestError = this.#follower.error ?? this.#stopError ?? exchanges.at(-1)?.error
    const error = latestError === this.#clearedError ? undefined : latestError
    const ends = Object.fromEntries(exchanges.map(({ messageId, end }) => [messageId, end]))
    return { status: this.#status(error), error, ends, isLoading, isReconnecting, hasEarlier }
  }

  #status(error) {
    const { exchanges, isLoading } = this.#follower
    const running = exchanges.findLast((each) => each.isRunning)
    const wasBusy = ['submitted', 'streaming'].includes(this.state.status)
    const isBusy = running && (wasBusy || !isLoading) // an answer that is loading may have ended long ago
    if (isBusy) return running.message?.parts.length ? 'streaming' : 'submitted'
    return error ? 'error' : 'ready'
  }
}

/** Changes the messages of what `useChat` returns, or of a `Chat`. */
function setMessages(chat, change) {
  if (chat.setMessages) chat.setMessages(change)
  else chat.messages = change(chat.messages)
}
