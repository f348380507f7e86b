/** A backend's half of a chat with the AI SDK. ai-server.d.ts describes the interface. */

import { convertToModelMessages, safeValidateUIMessages, toUIMessageStream } from 'ai'
import { baseOf, isMessage, joinDeltas, messagesOf, statesOf, withMessageId } from './ai-messages.js'
import { checkFunction, concealed, quoted, typeOf } from './arguments.js'
import { TURNS_DEFAULT, answerUrl, checkCount, checkTurnId, currentTurns, readTurns, turnsUrl } from './conversation.js'
import { Endpoint } from './endpoint.js'
import { addressOf } from './http.js'
import { StreamError, sleep } from './retries.js'
import { createStream, createToken, stop, writeStream } from './server.js'

/** @import { ConversationOptions, RespondOptions } from './ai-server.js' */
/** @import { TokenOptions } from './server.js' */

const TTL_S_DEFAULT = 30 * 86400
const ATTEMPTS_DEFAULT = 3
const RETRY_PAUSE_MS = 500 // doubles with each attempt
const RETRY_PAUSE_MS_MAX = 30000
const RETAKE_S = 3 // beyond the pause. Readers of a dead backend wait this long too
const QUEUE_RETRY_S_DEFAULT = 90
const LOST_TO_OTHERS = ['taken', 'superseded', 'absent']

class BadRequest extends TypeError {}

export class Conversation {
  #name
  #url
  #publicUrl
  #access
  #ttl
  #turns

  /**
   * @param {string} name
   * @param {Partial<ConversationOptions>} options
   */
  constructor(name, { streams, publicStreams, secret, ttl = TTL_S_DEFAULT, ...others } = {}) {
    if (typeof streams !== 'string') {
      throw new TypeError(`streams must be the URL up to the app's key, got ${typeOf(streams)}`)
    }
    if (!secret) throw new TypeError(`secret must be the app's secret, got ${concealed(secret)}`)
    const path = pathOf(name)
    this.#name = name
    this.#url = addressOf(streams.replace(/\/?$/, path))
    this.#publicUrl = (publicStreams ?? streams).replace(/\/?$/, path)
    this.#access = { secret, ...others }
    this.#ttl = ttl
    this.#turns = new Endpoint(turnsUrl(this.#url), this.#access)
  }

  /**
   * @param {Request} request
   * @param {Function} generate
   * @param {RespondOptions} options
   */
  async respond(request, generate, { user, ...options } = {}) {
    checkFunction('generate', generate)
    checkCount('attempts', options.attempts ?? ATTEMPTS_DEFAULT)
    if (request.method === 'GET') return Response.json(await this.open({ user }), { headers: { 'Cache-Control': 'no-store' } })
    if (request.method !== 'POST') return new Response(null, { status: 405, headers: { Allow: 'GET, POST' } })
    try {
      const body = await bodyOf(request)
      await this.ask(body)
      await this.#begin(body, generate, options)
      return new Response(null, { status: 202 })
    } catch (error) {
      const isClientsFault = error instanceof BadRequest || error.status === 413
      if (!isClientsFault) throw error
      return new Response(error.message, { status: error.status ?? 400 })
    }
  }

  /** @param {Pick<TokenOptions, 'user' | 'ttl'>} options */
  async open({ user, ttl } = {}) {
    const token = createToken(this.#access.secret, { user, ttl, read: `${this.#name}/*`, stop: `${this.#name}/answers/*` })
    await this.#create(this.#turns.url)
    return { url: this.#publicUrl, token }
  }

  async ask(body) {
    await checkBody(body)
    const { turn } = body
    if (await this.#isRecorded(turn)) return turn
    await Promise.all([this.#create(this.#turns.url), this.#create(answerUrl(this.#url, turn.id))])
    await this.#turns.send('POST', { body: JSON.stringify(turn) })
    return turn
  }

  async answer(body, generate, options = {}) {
    checkFunction('generate', generate)
    const end = await this.#write(body, generate, { again: 'restart', retryWithin: QUEUE_RETRY_S_DEFAULT, ...options })
    return { end, message: LOST_TO_OTHERS.includes(end) ? undefined : await this.#messageOf(body.turn) }
  }

  async stop(turnId) {
    await stop(answerUrl(this.#url, turnId), this.#access)
  }

  async messages({ last = TURNS_DEFAULT } = {}) {
    checkCount('last', last)
    const { log, hasEarlier } = await unlessAbsent(readTurns(this.#turns, last), { log: [] })
    const exchanges = []
    for (const turn of currentTurns(log, hasEarlier).filter(({ question }) => isMessage(question))) {
      exchanges.push({ question: turn.question, message: await this.#messageOf(turn) })
    }
    return messagesOf(exchanges).filter(({ parts }) => parts.length)
  }

  #create(url) {
    return createStream(url, { ...this.#access, ttl: this.#ttl })
  }

  /** Returns whether a turn's answer has begun, which it does only behind the turn. */
  async #isRecorded({ id }) {
    const response = await unlessAbsent(new Endpoint(answerUrl(this.#url, id), this.#access).send('HEAD', {}))
    return Number(response?.headers.get('stream-attempt')) > 0
  }

  /** Answers in the background. Resolves once there is a lease, by which pages would learn of this process's death. */
  async #begin(body, generate, given) {
    const { attempts = ATTEMPTS_DEFAULT, onEnd, onError = console.error, waitUntil, ...options } = given
    /** @type {PromiseWithResolvers<void>} */
    const { promise: begun, resolve, reject } = Promise.withResolvers()
    let hasBegun = false
    const onBegin = () => {
      hasBegun = true
      resolve()
    }
    const work = async () => {
      let end = 'failed'
      for (let attempt = 1; attempt <= attempts && end === 'failed'; attempt++) {
        const pauseMs = attempt < attempts ? Math.min(RETRY_PAUSE_MS * 2 ** (attempt - 1), RETRY_PAUSE_MS_MAX) : 0
        const terms = { again: hasBegun ? 'restart' : undefined, retryWithin: pauseMs && pauseMs / 1000 + RETAKE_S }
        try {
          end = await this.#write(body, generate, { ...options, ...terms }, onBegin)
        } catch (error) {
          if (!hasBegun) return reject(error)
          onError(error)
          await sleep(pauseMs)
        }
      }
      const isOurs = hasBegun && !LOST_TO_OTHERS.includes(end)
      if (isOurs) await onEnd?.({ end, turn: body.turn, message: await this.#messageOf(body.turn) })
    }
    const working = work().catch(onError).finally(resolve)
    waitUntil?.(working)
    await begun
  }

  /** Makes one attempt, and returns its end. An answer that is gone or another's is no failure, since no retry helps. */
  async #write(body, generate, options, onBegin) {
    const terms = { ...this.#access, ttl: this.#ttl, create: false, ...options }
    const write = async (answer) => {
      onBegin?.()
      const messages = await convertToModelMessages(body.messages, { ignoreIncompleteToolCalls: true }) // as after a Stop
      const result = await generate({ messages, abortSignal: answer.signal, attempt: answer.attempt, body })
      await answer.pipe(chunksOf(result, body.turn))
    }
    try {
      const { end } = await writeStream(answerUrl(this.#url, body.turn.id), terms, write)
      return end
    } catch (error) {
      if (error instanceof StreamError && LOST_TO_OTHERS.includes(error.code)) return error.code
      throw error
    }
  }

  /** Returns the message as the bus has it. After a Stop, the model may have said more. */
  async #messageOf(turn) {
    const stored = await unlessAbsent(new Endpoint(answerUrl(this.#url, turn.id), this.#access).readAll(), [])
    const chunks = joinDeltas(stored.filter((chunk) => chunk?.type)).map((chunk) => withMessageId(chunk, turn))
    let message = baseOf(turn)
    // @ts-expect-error: Node.js has ReadableStream.from, and the DOM's types lack it
    for await (const state of statesOf(turn, ReadableStream.from(chunks))) message = state
    return message
  }
}

/** Returns the chunks of what `generate` has returned, as a stream that fails where the SDK only reports a failure. */
function chunksOf(result, turn) {
  const parts = result?.stream
  const chunks = parts ? toUIMessageStream({ stream: parts.pipeThrough(failingAtErrors()) }) : result
  if (!chunks?.[Symbol.asyncIterator]) {
    throw new TypeError(`generate must return the result of streamText, or a stream of chunks, got ${typeOf(result)}`)
  }
  // @ts-expect-error: Node.js has ReadableStream.from, and the DOM's types lack it
  const stream = chunks instanceof ReadableStream ? chunks : ReadableStream.from(chunks)
  return stream.pipeThrough(failingAtErrors((chunk) => withMessageId(chunk, turn)))
}

function failingAtErrors(change = (chunk) => chunk) {
  return new TransformStream({
    transform(chunk, controller) {
      if (typeof chunk?.type !== 'string') {
        throw new TypeError(`each chunk from generate must have a string as its type, got ${quoted(chunk?.type)} in ${typeOf(chunk)}`)
      }
      const isFailure = ['error', 'abort'].includes(chunk.type) || (chunk.type === 'finish' && chunk.finishReason === 'error')
      if (!isFailure) return controller.enqueue(change(chunk))
      const reason = chunk.error?.message ?? chunk.error ?? chunk.errorText ?? chunk.reason ?? 'it gave no reason'
      throw new StreamError('failed', `the model has failed: ${reason}`, chunk.error)
    },
  })
}

/** Returns a name as a path. Throws if its URL or its rights could mean another conversation. */
function pathOf(name) {
  const segments = typeof name === 'string' ? name.split('/') : ['']
  const isBad = (segment) => ['', '.', '..'].includes(segment) || segment.includes('*')
  if (segments.some(isBad)) {
    throw new TypeError(`a conversation's name must have no *, and no segment that is empty, . or .., got ${quoted(name)}`)
  }
  return `/${segments.map(encodeURIComponent).join('/')}`
}

async function bodyOf(request) {
  const type = request.headers.get('content-type') // another site's form can't send this one
  if (!/^application\/json\b/i.test(type)) {
    throw new BadRequest(`Content-Type must be application/json, got ${quoted(type)}`)
  }
  const text = await request.text()
  try {
    return JSON.parse(text)
  } catch (error) {
    throw new BadRequest(`the body must be JSON: ${error.message}`)
  }
}

async function checkBody(body) {
  const { turn, messages } = body ?? {}
  try {
    checkTurnId(turn?.id)
    if (turn.replaces !== undefined) checkTurnId(turn.replaces)
  } catch (error) {
    throw new BadRequest(error.message)
  }
  if (!Array.isArray(messages) || !messages.length) {
    throw new BadRequest(`messages must be a list with the question, got ${Array.isArray(messages) ? 'an empty list' : typeOf(messages)}`)
  }
  const all = [turn.question, ...messages]
  const areValid = all.every(isMessage) && (await safeValidateUIMessages({ messages: all })).success
  if (!areValid) throw new BadRequest('the question and all messages must be UIMessages of the user or the assistant')
}

async function unlessAbsent(promise, otherwise) {
  try {
    return await promise
  } catch (error) {
    if (error.status !== 404) throw error
    return otherwise
  }
}
