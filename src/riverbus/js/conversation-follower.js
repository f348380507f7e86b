/**
 * Follows the last turns of a conversation, and their answers.
 *
 * It follows from the offset at which the history has ended, so no turn falls between them. A turn of this page stands
 * behind all others until the log has it.
 */

import { Exchange } from './ai-exchange.js'
import { isMessage } from './ai-messages.js'
import { answerUrl, currentTurns, readTurns, turnsUrl } from './conversation.js'
import { Endpoint } from './endpoint.js'
import { throwIfAborted } from './platform.js'
import { readStream } from './streams.js'

const STOP_RETRY_MS = 15000 // outlasts an election

export class Follower {
  exchanges = []
  hasEarlier = false
  isLoading = false
  isReconnecting = false
  error
  loaded
  #backend
  #readOptions
  #onChange
  #aborter
  #log = []
  #unrecorded = []
  #posts = new WeakMap() // of this page's exchanges

  constructor(backend, fetch, onChange) {
    this.#backend = backend
    this.#readOptions = { token: backend.token, fetch, retryMs: Infinity }
    this.#onChange = onChange
  }

  /** The current turns that the log has. */
  get turns() {
    return currentTurns(this.#log, this.hasEarlier)
  }

  /** Loads so many more turns, unless a load is running, and follows from there. Never rejects. */
  load(count) {
    if (this.isLoading) return this.loaded
    this.#aborter?.abort()
    this.#aborter = new AbortController()
    this.#report({ isLoading: true })
    this.loaded = this.#load(this.turns.length + count, this.#aborter.signal)
    return this.loaded
  }

  close() {
    this.#aborter.abort()
    for (const exchange of this.exchanges) exchange.close()
  }

  /** Shows a turn at once, and calls `post` once the history is there. Returns its exchange. */
  async ask(turn, post) {
    const running = this.exchanges.filter((each) => each.isRunning)
    this.#unrecorded = this.#unrecorded.filter(({ id }) => running.some((each) => each.turn.id === id))
    this.#unrecorded.push(turn)
    this.#arrange()
    const exchange = this.exchanges.at(-1)
    const replaced = running.filter((each) => !this.exchanges.includes(each))
    this.#posts.set(exchange, this.#post(exchange, post))
    await this.#posts.get(exchange)
    this.#read(exchange)
    this.stop(replaced).catch(() => {}) // nobody sees them any more
    return exchange
  }

  /** Stops answers for all devices. */
  async stop(exchanges = this.exchanges.filter((each) => each.isRunning)) {
    const stopOne = async (exchange) => {
      await this.#posts.get(exchange)
      await readStream(this.#urlOf(exchange), { ...this.#readOptions, retryMs: STOP_RETRY_MS }).stop()
    }
    await Promise.all(exchanges.map(stopOne))
  }

  async #post(exchange, post) {
    try {
      await this.loaded
      if (this.error) throw this.error
      await post()
    } catch (error) {
      const isRecorded = this.#log.some((turn) => turn?.id === exchange.turn.id)
      if (isRecorded) return
      exchange.error = error
      this.#onChange()
      throw error
    }
  }

  async #load(count, signal) {
    try {
      await this.#backend.connect(signal, (error) => this.#report({ error }))
      this.#report({ error: undefined })
      const url = turnsUrl(this.#backend.url)
      const endpoint = new Endpoint(url, { ...this.#readOptions, retryMs: undefined })
      const { log, offset, hasEarlier } = await readTurns(endpoint, count, signal)
      throwIfAborted(signal)
      this.#log = log
      this.hasEarlier = hasEarlier
      this.exchanges = this.exchanges.filter((each) => !each.isCutOff)
      await this.#arrange()
      this.#follow(url, offset, signal)
    } catch (error) {
      this.#report({ error })
    }
    this.#report({ isLoading: false })
  }

  async #follow(url, since, signal) {
    const onBatch = () => this.#report({ isReconnecting: false })
    const onRetry = () => this.#report({ isReconnecting: true })
    try {
      const reader = readStream(url, { ...this.#readOptions, since })
      // @ts-expect-error: streams.d.ts has only the public methods
      for await (const turn of reader.readWith({ ...this.#readOptions, signal, onBatch, onRetry })) {
        this.#log.push(turn)
        this.#arrange()
      }
    } catch (error) {
      if (!signal.aborted) this.#report({ error, isReconnecting: false })
    }
  }

  /** Makes `exchanges` those of the current turns. Resolves when the recorded ones have caught up. */
  #arrange() {
    const recorded = new Set(this.#log.map((turn) => turn?.id))
    this.#unrecorded = this.#unrecorded.filter(({ id }) => !recorded.has(id))
    const turns = currentTurns([...this.#log, ...this.#unrecorded], this.hasEarlier).filter((turn) => isMessage(turn.question))
    const former = new Map(this.exchanges.map((each) => [each.turn.id, each]))
    this.exchanges = turns.map((turn) => former.get(turn.id) ?? new Exchange(turn, this.#onChange))
    for (const { id } of turns) former.delete(id)
    for (const dropped of former.values()) dropped.close()
    this.#onChange()
    return Promise.all(this.exchanges.filter(({ turn }) => recorded.has(turn.id)).map((each) => this.#read(each)))
  }

  #read(exchange) {
    return exchange.read(this.#urlOf(exchange), this.#readOptions)
  }

  #urlOf({ turn }) {
    return answerUrl(this.#backend.url, turn.id)
  }

  #report(changes) {
    Object.assign(this, changes)
    this.#onChange()
  }
}
