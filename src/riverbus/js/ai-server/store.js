/** Reads and writes the streams of one conversation for its backend. No append creates a stream, so none undoes a deletion. */

import { Buffer } from 'node:buffer'
import { createHash } from 'node:crypto'
import { BadTurn } from './requests.js'
import { Log } from '../conversation-log.js'
import { answerUrl, isStub, messageUrl, readEpoch, readMessage, turnsUrl, unlessAbsent } from '../conversation.js'
import { Endpoint } from '../endpoint.js'
import { isRefusal } from '../http.js'
import { createStream, stop } from '../writer.js'

const MIB = 1024 * 1024
export const ENTRY_BYTES_MAX = 8 * MIB - 1024 // that of a request's body
const INLINE_BYTES_MAX = MIB / 4 // every reader of the log gets a message up to this size
const MESSAGE_BYTES_MAX = 48 * MIB // with its escapes, it must fit an app's default stream_bytes
const PIECE_LENGTH_MAX = 1000000
const EXCERPT_LENGTH = 200
const REQUESTS_AT_ONCE = 8

export class Store {
  #turns
  #lastRead // the log's `entries`, and the `offset` behind them

  constructor(url, access, ttl, isDefaultTtl) {
    this.url = url
    this.access = access
    this.ttl = ttl
    this.isDefaultTtl = isDefaultTtl // if true, a stream that exists keeps its expiry
    this.#turns = new Endpoint(turnsUrl(url), access)
  }

  create(url, ttl = this.ttl) {
    return createStream(url, { ...this.access, ttl })
  }

  /** Returns a stream's `messages` and `headers`, unless it is absent. */
  read(url, offset) {
    return unlessAbsent(new Endpoint(url, this.access).read({ offset }))
  }

  /** Appends one entry. Returns false if the stream is absent. */
  async append(url, entry) {
    const response = await unlessAbsent(new Endpoint(url, this.access).send('POST', { body: JSON.stringify(entry) }))
    return response !== undefined
  }

  async remove(urls) {
    await mapBounded(urls, (url) => unlessAbsent(new Endpoint(url, this.access).send('DELETE', {})))
  }

  readEpoch() {
    return readEpoch(this.url, this.access)
  }

  createLog() {
    return this.create(this.#turns.url)
  }

  async readLog() {
    return new Log(await this.readEntries())
  }

  /** Returns all entries of the log. Fetches only those that are new to this object. */
  async readEntries() {
    const { entries = [], offset } = this.#lastRead ?? {}
    try {
      const news = await this.read(this.#turns.url, offset)
      this.#lastRead = news && { entries: entries.concat(news.messages), offset: news.headers.get('stream-next-offset') }
      return this.#lastRead?.entries ?? []
    } catch (error) {
      const isMadeAnew = offset && error.status === 410
      if (!isMadeAnew) throw error
      this.#lastRead = undefined
      return this.readEntries()
    }
  }

  /** Appends an entry to the log. Returns false if that is absent. */
  appendToLog(entry) {
    return this.append(this.#turns.url, entry).catch((error) => {
      if (!isRefusal(error, 'stream_too_large')) throw explained(error)
      throw new BadTurn("this conversation is full, since its log must fit the app's stream_bytes: begin a new one", 413)
    })
  }

  /** Returns an answer's `attempt`, its `end` if it is closed, and its `chunks`. One that is absent has the end `expired`. */
  async readAnswer(turnId, offset) {
    let answer
    try {
      answer = await this.read(answerUrl(this.url, turnId), offset)
    } catch (error) {
      const isRestarted = error.status === 410 && Number(error.cause?.headers['stream-attempt']) > 1
      if (!isRestarted) throw error
      return this.readAnswer(turnId, offset)
    }
    if (!answer) return { attempt: 0, end: 'expired', chunks: [] }
    const { messages, headers } = answer
    return {
      attempt: Number(headers.get('stream-attempt')),
      end: headers.has('stream-closed') ? (headers.get('stream-end') ?? 'stopped') : undefined,
      chunks: messages.filter((chunk) => typeof chunk?.type === 'string'),
    }
  }

  /** Returns only the `attempt` and `end`. */
  readAnswerState(turnId) {
    return this.readAnswer(turnId, 'now')
  }

  stopAnswer(turnId) {
    return stop(answerUrl(this.url, turnId), this.access)
  }

  /** Returns a message as the log holds it. A large one is written to a stream of its own, and a stub stands for it. */
  async writeMessage(message, inlineBytesMax = INLINE_BYTES_MAX) {
    const json = JSON.stringify(message)
    const bytes = Buffer.byteLength(json)
    if (bytes <= inlineBytesMax) return message
    if (bytes > MESSAGE_BYTES_MAX) {
      throw new BadTurn(`a message with its files must have at most ${MESSAGE_BYTES_MAX} bytes as JSON, got ${bytes}`, 413)
    }
    const hash = createHash('sha256').update(json).digest('hex')
    await this.#writePieces(messageUrl(this.url, hash), piecesOf(json)).catch((error) => {
      throw explained(error)
    })
    return { id: message.id, role: message.role, parts: [{ type: 'text', text: excerptOf(message) }], stored: hash }
  }

  readMessage(message) {
    return readMessage(this.url, message, this.access)
  }

  /** Returns the URLs of the streams that hold the large ones among the messages. */
  urlsOf(messages) {
    return messages.filter(isStub).map(({ stored }) => messageUrl(this.url, stored))
  }

  /** Postpones the expiry of the large ones among the messages. */
  async renewMessages(messages) {
    await mapBounded(this.urlsOf(messages), (url) => this.read(url, 'now'))
  }

  /** Writes the pieces that the stream lacks, so that regenerating the answer to a large question does not fill it. */
  async #writePieces(url, pieces) {
    await this.create(url)
    const last = await this.read(url, 'last:1')
    const lastIndex = last?.messages[0]?.index ?? -1
    for (let index = lastIndex + 1; index < pieces.length; index++) {
      await this.append(url, { index, count: pieces.length, text: pieces[index] })
    }
  }
}

export function bytesOf(value) {
  return Buffer.byteLength(JSON.stringify(value))
}

/** Maps items with an async function, a few at a time. */
export async function mapBounded(items, map) {
  const results = []
  for (let first = 0; first < items.length; first += REQUESTS_AT_ONCE) {
    const group = items.slice(first, first + REQUESTS_AT_ONCE)
    results.push(...(await Promise.all(group.map((item) => map(item)))))
  }
  return results
}

function explained(error) {
  if (error.status !== 413) return error
  return new BadTurn(`a message must fit the limits of the bus: ${error.cause.text.trim()}`, 413)
}

function piecesOf(text) {
  const pieces = []
  for (let start = 0; start < text.length; start += pieces.at(-1).length) pieces.push(sliceOf(text, start, PIECE_LENGTH_MAX))
  return pieces
}

function excerptOf({ parts }) {
  const texts = parts.filter(({ type }) => type === 'text').map(({ text }) => text)
  return sliceOf(texts.join(''), 0, EXCERPT_LENGTH)
}

/** Returns up to `length` characters, and splits no surrogate pair. */
function sliceOf(text, start, length) {
  const endsInPair = text.codePointAt(start + length - 1) > 0xffff
  return text.slice(start, start + length - Number(endsInPair))
}
