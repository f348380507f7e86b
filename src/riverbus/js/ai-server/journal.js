/**
 * Writes and reads NAME/journals/TURN, which outlasts the restarts of an answer's stream.
 *
 * An attempt's chunks begin with all that it has kept, and come before its first start. So the newest attempt with
 * chunks stands for all earlier ones. Any entry may be stored twice.
 */

import { joinDeltas } from '../ai-messages.js'
import { bytesOf } from './store.js'
import { journalUrl } from '../conversation.js'
import { StreamError } from '../retries.js'

const CHUNKS_BYTES_MAX = 512 * 1024 // in one entry, unless one chunk is larger
const TTL_S_MIN = 2 * 86400 // it must outlast a tool, and the wait for a retry

export class Journal {
  chunks = []
  errorText // the newest text that the app has worded for a failure
  #calls = new Map() // by a call's key: its result, or else its start
  #results = new Set()

  static async read(store, turnId) {
    const stream = await store.read(journalUrl(store.url, turnId))
    return new Journal(stream?.messages)
  }

  constructor(entries = []) {
    const ofType = (...types) => entries.filter(({ type }) => types.includes(type)).sort((a, b) => a.attempt - b.attempt)
    const lifted = new Set(ofType('guarded').map(({ attempt, span }) => `${attempt} ${span}`))
    const marks = ofType('unguarded').filter(({ provisional, attempt, span }) => !provisional || !lifted.has(`${attempt} ${span}`))
    this.isEmpty = entries.every(({ type }) => type === 'draft')
    this.isUnguarded = marks.some(({ span }) => span === undefined)
    this.hasOpenSpan = marks.some(({ span }) => span !== undefined) // see provider-calls.js
    this.drafts = ofType('draft') // see drafts.js
    this.hasFailedForGood = ofType('failure').some(({ final }) => final)
    this.errorText = ofType('failure').findLast(({ error }) => error !== undefined)?.error
    for (const entry of ofType('result', 'skip')) this.#results.add(`${entry.attempt} ${keyOf(entry)}`)

    const newest = ofType('chunks').findLast(({ more }) => !more)?.attempt
    const inOrder = [...ofType('chunks', 'start'), ...ofType('result', 'skip')]
    for (const entry of inOrder.filter(({ attempt }) => attempt === newest)) this.#add(entry)
  }

  get results() {
    return this.#results.size
  }

  /** Whether another attempt could repeat a tool's effect. */
  get isUnsafe() {
    return this.isUnguarded || this.hasOpenSpan
  }

  get forbidsAttempts() {
    return this.isUnsafe || this.hasFailedForGood
  }

  mayHaveRun(call) {
    return this.isUnguarded || call.runsAt === 'provider' || this.#calls.has(keyOf(call))
  }

  resultOf(call) {
    const entry = this.#calls.get(keyOf(call))
    return entry?.type === 'result' ? entry : undefined
  }

  #add(entry) {
    if (entry.type === 'chunks') this.chunks.splice(entry.from, entry.chunks.length, ...entry.chunks)
    else if (entry.type === 'skip') this.#calls.delete(keyOf(entry))
    else this.#calls.set(keyOf(entry), entry)
  }
}

/** Appends the entries of one attempt, in the order of the calls. */
export class JournalWriter {
  #store
  #turnId
  #attempt
  #queue = Promise.resolve()
  #exists = false
  #written // how many chunks are written: as `given`, and as `joined`

  constructor(store, turnId, attempt) {
    this.#store = store
    this.#turnId = turnId
    this.#attempt = attempt
  }

  /** Appends an entry. With `chunks`, first appends those that the journal lacks. */
  write(entry, chunks) {
    const writing = this.#queue.then(async () => {
      if (chunks) await this.#appendChunks(chunks)
      if (entry) await this.#append(entry)
    })
    this.#queue = writing.catch(() => {})
    return writing
  }

  writeChunks(chunks) {
    return this.write(undefined, chunks)
  }

  async #appendChunks(all) {
    const given = all.length
    if (given === this.#written?.given) return
    const groups = groupsOf(joinDeltas(all.slice(this.#written?.given)))
    let from = this.#written?.joined ?? 0
    for (const chunks of groups) {
      const more = chunks !== groups.at(-1) || undefined
      await this.#append({ type: 'chunks', from, chunks, more })
      from += chunks.length
    }
    this.#written = { given, joined: from }
  }

  async #append(entry) {
    const url = journalUrl(this.#store.url, this.#turnId)
    if (!this.#exists) await this.#create(url)
    const isStored = await this.#store.append(url, { ...entry, attempt: this.#attempt })
    if (!isStored) throw new StreamError('absent', 'the conversation was deleted')
  }

  /** Creates the journal, and removes it again if a deletion has come first. */
  async #create(url) {
    await this.#store.create(url, Math.max(this.#store.ttl, TTL_S_MIN))
    const { end } = await this.#store.readAnswerState(this.#turnId)
    if (end === 'expired') await this.#store.remove([url])
    this.#exists = true
  }
}

export function keyOf({ toolCallId, nth }) {
  return `${nth} ${toolCallId}`
}

export function groupsOf(chunks) {
  const groups = []
  let group = []
  let bytes = 0
  for (const chunk of chunks) {
    const size = bytesOf(chunk)
    if (group.length && bytes + size > CHUNKS_BYTES_MAX) {
      groups.push(group)
      group = []
      bytes = 0
    }
    group.push(chunk)
    bytes += size
  }
  return [...groups, group]
}
