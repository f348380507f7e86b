/**
 * Keeps writers alive at the bus, and tells them when they may have lost their streams.
 *
 * Writers with the same bus, credential and duration share a lease. It has one renewal waiting in each shard that they
 * write to, whose reply lists the writers that still hold their streams there. A writer joins before its take. So a
 * listed id that is not a member was given up, and is released.
 */

import { randomId } from './platform.js'
import { sleep } from './retries.js'

const WAIT_MS_MAX = 20000
const RELEASES_MAX = 64
const PACE_MS = 200 // between renewals that are answered at once; below a quarter of the shortest lease
const TIMEOUT_MS_MIN = 1000

const leases = new Map() // by credential, and then by bus and duration

/** Returns the lease for a writer, which must join it at once. */
export function leaseFor({ url, identity }, durationMs) {
  const app = /^.*?\/\/.*?\/streams\/[^/]+\//.exec(url)?.[0] ?? url
  const key = `${durationMs} ${app}`
  if (!leases.has(identity)) leases.set(identity, new Map())
  const ofCredential = leases.get(identity)
  const forget = () => {
    ofCredential.delete(key)
    if (!ofCredential.size) leases.delete(identity)
  }
  if (!ofCredential.has(key)) ofCredential.set(key, new Lease(durationMs, forget))
  return ofCredential.get(key)
}

class Lease {
  id = randomId()
  #members = new Set() // the ids of all its writers
  #taking = new Map() // for each writer that does not know its shard yet, the shards that have not listed it
  #shards = new Map() // `{ writers, aborter }` by number
  #waitMs
  #onEmpty

  constructor(durationMs, onEmpty) {
    this.#waitMs = Math.min(Math.floor(durationMs / 4), WAIT_MS_MAX)
    this.#onEmpty = onEmpty
  }

  /** How late a reply may be, so that there is time to ask another node before the lease lapses. */
  get timeoutMs() {
    return Math.max(this.#waitMs, TIMEOUT_MS_MIN)
  }

  join(writer) {
    this.#members.add(writer.id)
    this.#taking.set(writer, new Set())
  }

  /** Begins to renew for a writer that has taken its stream. */
  hold(writer, number) {
    const mayHaveMissedNews = this.#taking.get(writer).has(number)
    this.#taking.delete(writer)
    if (this.#shards.has(number)) {
      this.#shards.get(number).writers.add(writer)
    } else {
      this.#shards.set(number, { writers: new Set([writer]), aborter: new AbortController() })
      this.#keepRenewing(number)
    }
    if (mayHaveMissedNews) writer.probe()
  }

  leave(writer) {
    this.#members.delete(writer.id)
    this.#taking.delete(writer)
    for (const [number, { writers, aborter }] of this.#shards) {
      writers.delete(writer)
      if (writers.size) continue
      aborter.abort()
      this.#shards.delete(number)
    }
    if (!this.#members.size) this.#onEmpty()
  }

  /** Renews the lease in a shard until it has no writer there. Never rejects. */
  async #keepRenewing(number) {
    const { writers, aborter } = this.#shards.get(number)
    let news = { index: 0, writers: [] }
    while (writers.size) {
      const [writer] = writers
      const paced = sleep(PACE_MS, aborter.signal)
      try {
        news = await this.#renew(writer.endpoint, news, aborter.signal)
        this.#probeMissing(number, writers, new Set(news.writers))
      } catch (error) {
        writer.giveUp('failed', error) // it was refused, or has left. The next writer's token may still be good
      }
      await paced
    }
  }

  #renew(endpoint, news, signal) {
    const released = news.writers.filter((id) => !this.#members.has(id)).slice(0, RELEASES_MAX)
    const headers = {
      'Writer-Lease-Id': this.id,
      'Writer-After': news.index,
      'Writer-Wait': this.#waitMs,
      'Writer-Release': released.join(',') || undefined,
    }
    const timeoutMs = this.#waitMs + this.timeoutMs
    return endpoint.ask('renew', { headers, signal, waitMs: this.#waitMs, timeoutMs, retryMs: Infinity, pauseMsMax: PACE_MS })
  }

  #probeMissing(number, writers, listed) {
    for (const writer of writers) {
      if (!listed.has(writer.id)) writer.probe()
    }
    for (const [writer, unlistedIn] of this.#taking) {
      if (!listed.has(writer.id)) unlistedIn.add(number)
    }
  }
}
