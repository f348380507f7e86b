/**
 * Follows a conversation's log, and the answers that have no entry there yet.
 *
 * It follows from the offset at which the first read has ended, so no entry falls between them.
 */

import { Exchange } from './ai-exchange.js'
import { HistoryView } from './conversation-view.js'
import { LogWindow } from './conversation-window.js'
import { answerUrl, isStub, readEpoch, readMessage, turnsUrl } from './conversation.js'
import { Endpoint } from './endpoint.js'
import { isRefusal } from './http.js'
import { throwIfAborted } from './platform.js'
import { readStream } from './streams.js'

const STOP_RETRY_MS = 15000 // outlasts an election
const ENTRY_WAIT_MS = 3000

export class Follower {
  window = new LogWindow()
  view = new HistoryView()
  isLoading = false
  isReconnecting = false
  error
  loaded
  #access
  #onChange
  #onProgress
  #closer = new AbortController()
  #aborter // of the present reader of the log
  #exchanges = new Map() // by their turn's id
  #fetches = new Map() // of large messages, by their hash
  #waiters = new Set()
  #wakeReader

  /** `onProgress` is for a longer answer, and `onChange` for all else. */
  constructor(backend, fetch, { onChange, onProgress }) {
    this.backend = backend
    this.#access = { token: backend.token, fetch, retryMs: Infinity }
    this.#onChange = onChange
    this.#onProgress = onProgress
    backend.onChange = () => (backend.isDeleted ? this.#becomeDeleted() : this.#arrange())
  }

  get log() {
    return this.window.log
  }

  /** Aborts when the page leaves, or the conversation is deleted. */
  get signal() {
    return this.#closer.signal
  }

  get questionCount() {
    return this.view.messages.filter(({ role }) => role === 'user').length
  }

  get hasFailed() {
    return Boolean(this.error) || this.view.exchanges.some((each) => each.isCutOff)
  }

  /** Loads so many last questions, unless a load is running, and follows from there. Never rejects. */
  load(questions) {
    if (this.backend.isDeleted) return this.#becomeDeleted()
    if (this.isLoading) return this.loaded
    this.#aborter?.abort()
    this.#aborter = new AbortController()
    this.isLoading = true
    this.loaded = this.#load(questions, this.#aborter.signal)
    this.notify()
    return this.loaded
  }

  /** Takes the messages that the app has put into the chat. Only the whole log shows which of them are dropped. */
  setOwn(messages) {
    this.view.own = messages
    if (this.window.hasEarlier) this.load(Infinity)
    this.#arrange()
  }

  close() {
    this.#closer.abort()
    this.#aborter?.abort()
    for (const exchange of this.#exchanges.values()) exchange.close()
    for (const check of this.#waiters) check()
  }

  exchangeOf = (turn) => {
    if (!this.#exchanges.has(turn.id)) {
      const awaitEntry = (exchange) => this.until(() => exchange.entry, ENTRY_WAIT_MS)
      this.#exchanges.set(turn.id, new Exchange(turn, { onChange: () => this.#arrange(), onProgress: this.#onProgress, awaitEntry }))
    }
    return this.#exchanges.get(turn.id)
  }

  read(exchange) {
    return exchange.read(this.backend.url, this.#access)
  }

  readWhole(message) {
    return this.view.large.get(message.stored) ?? readMessage(this.backend.url, message, this.#access, this.signal)
  }

  /** Stops an answer for all devices. */
  stop({ turn }) {
    return readStream(answerUrl(this.backend.url, turn.id), { ...this.#access, retryMs: STOP_RETRY_MS }).stop()
  }

  /** Finds out whether the conversation has been deleted. */
  async checkEpoch() {
    this.backend.noteEpoch(await readEpoch(this.backend.url, this.#access, this.signal))
  }

  /** Returns whether a condition came to hold before the time was up or the page left. Meanwhile a hidden tab follows too. */
  until(holds, timeoutMs) {
    if (holds() || this.signal.aborted) return Promise.resolve(Boolean(holds()))
    return new Promise((resolve) => {
      const finish = () => {
        clearTimeout(timer)
        this.#waiters.delete(check)
        resolve(Boolean(holds()))
      }
      const check = () => (holds() || this.signal.aborted) && finish()
      const timer = timeoutMs && setTimeout(finish, timeoutMs)
      this.#waiters.add(check)
      this.#wakeReader?.()
    })
  }

  notify() {
    this.#onChange()
    for (const check of this.#waiters) check()
  }

  async #load(questions, signal) {
    try {
      await this.backend.connect(signal, (error) => this.#report({ error }))
      this.#report({ error: undefined })
      const window = await this.#readWindow(questions, signal).catch(async (error) => {
        await this.#reopenAfter(error, signal)
        return this.#readWindow(questions, signal)
      })
      throwIfAborted(signal)
      this.window = window
      for (const { turn } of this.view.exchanges.filter((each) => each.isCutOff)) this.#exchanges.delete(turn.id)
      await this.#arrange()
      this.#follow(questions, signal)
    } catch (error) {
      if (!signal.aborted) this.error = error
    }
    this.#report({ isLoading: false })
  }

  async #readWindow(questions, signal) {
    const needsAll = () => this.backend.opening.messages || this.view.own.length
    const endpoint = new Endpoint(turnsUrl(this.backend.url), { ...this.#access, retryMs: undefined })
    const window = await LogWindow.read(endpoint, needsAll() ? Infinity : questions, signal)
    return window.hasEarlier && needsAll() ? LogWindow.read(endpoint, Infinity, signal) : window
  }

  async #follow(questions, signal) {
    try {
      await this.#readEntries(signal)
    } catch (error) {
      try {
        await this.#reopenAfter(error, signal)
        this.load(questions)
      } catch (last) {
        if (!signal.aborted) this.#report({ error: last, isReconnecting: false })
      }
    }
  }

  async #readEntries(signal) {
    const onBatch = () => this.isReconnecting && this.#report({ isReconnecting: false })
    const onRetry = () => this.#report({ isReconnecting: true })
    const whenNeeded = () => (this.#waiters.size ? Promise.resolve() : new Promise((wake) => (this.#wakeReader = wake)))
    /** @type {any} streams.d.ts has only the public members */
    const reader = readStream(turnsUrl(this.backend.url), { ...this.#access, since: this.window.offset })
    for await (const entry of reader.readWith({ ...this.#access, signal, onBatch, onRetry, whenNeeded })) {
      this.window.add(entry)
      if (!reader.hasUnread) this.#arrange()
    }
  }

  /** Has the backend replace a log that has expired or was lost. Throws at a deletion, and at any other error. */
  async #reopenAfter(error, signal) {
    const isGone = isRefusal(error, 'stream_not_found') || error.status === 410
    if (!isGone) throw error
    await this.checkEpoch()
    await this.backend.reopen(signal)
    throwIfAborted(signal)
    const openedDuringDeletion = this.window.turns.some(({ epoch }) => epoch !== this.backend.opening.epoch)
    this.view.own = openedDuringDeletion ? [] : this.view.messages.filter((each) => each.parts.length && !isStub(each))
  }

  /** Brings the view up to date, and reads what it lacks. Resolves when that has caught up. */
  async #arrange() {
    if (this.signal.aborted) return
    if (this.window.offset) this.window.adopt(this.backend.opening)
    for (const turn of this.log.turns.values()) this.exchangeOf(turn).record(turn, this.log.answers.get(turn.id))
    const former = this.view.exchanges
    this.view.refold(this.window, this.exchangeOf)
    const shown = new Set(this.view.exchanges.map(({ messageId }) => messageId))
    for (const dropped of former.filter(({ messageId }) => !shown.has(messageId))) dropped.close()
    const reads = this.view.exchanges.filter(({ entry }) => !entry).map((each) => this.read(each))
    const fetches = this.#fetchLarge()
    this.notify()
    await Promise.all([...reads, ...fetches])
  }

  /** Fetches the history's large messages, and forgets all others. Returns the promises. */
  #fetchLarge() {
    const { stubs, large } = this.view
    this.#fetches = new Map(stubs.map((stub) => [stub.stored, this.#fetches.get(stub.stored) ?? this.#fetchOne(stub)]))
    for (const hash of large.keys()) {
      if (!this.#fetches.has(hash)) large.delete(hash)
    }
    return this.#fetches.values()
  }

  async #fetchOne(stub) {
    try {
      this.view.large.set(stub.stored, await this.readWhole(stub))
      this.notify()
    } catch (error) {
      this.#fetches.delete(stub.stored)
      if (!this.signal.aborted) this.#report({ error })
    }
  }

  #becomeDeleted() {
    this.close()
    this.#report({ window: new LogWindow(), view: new HistoryView(), error: undefined, isLoading: false, isReconnecting: false })
  }

  #report(changes) {
    Object.assign(this, changes)
    this.notify()
  }
}
