/**
 * A backend's half of a chat with the AI SDK. ai-server.d.ts describes the interface.
 *
 * The files in ai-server/ do the work. They get a `chat`: the conversation's `store`, and the app's options for it.
 */

import { deleteConversation } from './ai-server/deleting.js'
import { keepResumed } from './ai-server/drafts.js'
import { report } from './ai-server/failures.js'
import { Snapshot, wholeMessages, withoutSystem } from './ai-server/history.js'
import { Job } from './ai-server/job.js'
import { withDigest } from './ai-server/posted.js'
import { settle } from './ai-server/records.js'
import { BadTurn, bodyOf, checkBody } from './ai-server/requests.js'
import { isSaveDue, saveHistory } from './ai-server/saving.js'
import { Store } from './ai-server/store.js'
import { recordClaim, recordTurn } from './ai-server/turns.js'
import { checkFunction, concealed, quoted, typeOf } from './arguments.js'
import { TURNS_DEFAULT, checkCount, checkTurnId } from './conversation.js'
import { addressOf } from './http.js'
import { createToken } from './server.js'

export { UNKNOWN_OUTCOME } from './ai-messages.js'
export { BadTurn }

/** @import { AnswerOptions, ConversationOptions, OpenOptions, RespondOptions, TurnRequest } from './ai-server.js' */

const TTL_S_DEFAULT = 30 * 86400
const TTL_S_MIN_WITH_SAVE = 7 * 86400 // the bus has the only copy while the database is away
const ATTEMPTS_DEFAULT = 3
const FORMAT_VERSION = '2'

export class Conversation {
  #name
  #publicUrl
  #chat

  /**
   * @param {string} name
   * @param {Partial<ConversationOptions>} options
   */
  constructor(name, options = {}) {
    const { streams, publicStreams, ttl = TTL_S_DEFAULT, load, save, generateMessageId, safeToRepeat = [], ...access } = options
    if (typeof streams !== 'string') {
      throw new TypeError(`streams must be the URL up to the app's key, got ${typeOf(streams)}`)
    }
    if (!access.secret) throw new TypeError(`secret must be the app's secret, got ${concealed(access.secret)}`)
    const path = pathOf(name)
    const lifetime = save ? Math.max(ttl, TTL_S_MIN_WITH_SAVE) : ttl
    const store = new Store(addressOf(streams.replace(/\/?$/, path)), access, lifetime, options.ttl === undefined)
    this.#name = name
    this.#publicUrl = (publicStreams ?? streams).replace(/\/?$/, path)
    this.#chat = { store, load, save, generateMessageId, safeToRepeat }
    checkChat(this.#chat)
  }

  /**
   * @param {Request} request
   * @param {Function} generate
   * @param {RespondOptions} options
   */
  async respond(request, generate, { user, attempts = ATTEMPTS_DEFAULT, onError = console.error, ...options } = {}) {
    checkFunction('generate', generate)
    checkCount('attempts', attempts)
    if (request.method === 'GET') return Response.json(await this.open({ user, onError }), { headers: { 'Cache-Control': 'no-store' } })
    if (request.method !== 'POST') return new Response(null, { status: 405, headers: { Allow: 'GET, POST' } })
    try {
      const body = await bodyOf(request)
      const recorded = await this.#record(body)
      if (recorded) await runInBackground(new Job(this.#chat, { ...recorded, body, generate, onError }), { attempts, ...options })
      return new Response(null, { status: 202 })
    } catch (error) {
      if (!(error instanceof BadTurn)) throw error
      return new Response(error.message, { status: error.status })
    }
  }

  /** @param {OpenOptions} options */
  async open({ user, ttl, onError = console.error } = {}) {
    const chat = this.#chat
    const { store } = chat
    const read = ['turns', 'deletions', 'answers/*', 'messages/*'].map((stream) => `${this.#name}/${stream}`)
    const token = createToken(store.access.secret, { user, ttl, read, stop: `${this.#name}/answers/*` })
    const [settled, epoch] = await Promise.all([settle(chat), store.readEpoch(), store.createLog()])
    const mustSave = chat.save && isSaveDue(settled.log)
    if (mustSave) await saveHistory(chat).catch((error) => report(error, onError))
    const log = mustSave ? await store.readLog() : settled.log
    const { stored, messages } = await Snapshot.take(chat, log)
    await store.renewMessages(messages)
    const opened = { url: this.#publicUrl, token, version: FORMAT_VERSION, ...(epoch && { epoch }) }
    return stored ? { ...opened, messages: withoutSystem(stored), saved: log.saved ?? null } : opened
  }

  async ask(body) {
    const recorded = await this.#record(body)
    return recorded?.turn ?? body.turn
  }

  /**
   * @param {TurnRequest} body
   * @param {Function} generate
   * @param {AnswerOptions} options
   */
  async answer(body, generate, { onError, ...options } = {}) {
    checkFunction('generate', generate)
    checkTurnId(body?.turn?.id)
    if (body.turn.claim) return { end: 'superseded', message: undefined }
    const { store } = this.#chat
    const log = await store.readLog()
    const logged = log.turns.get(body.turn.id)
    if (!logged) return { end: 'absent', message: undefined }
    const turn = { ...logged, question: await store.readMessage(logged.question) }
    return new Job(this.#chat, { turn, log, body, generate, onError }).runOnce(options)
  }

  async stop(turnId) {
    await this.#chat.store.stopAnswer(turnId)
  }

  async messages({ last = TURNS_DEFAULT } = {}) {
    checkCount('last', last)
    const { log, unrecorded } = await settle(this.#chat)
    const { messages } = await Snapshot.take(this.#chat, log, unrecorded)
    const questions = messages.filter(({ role }) => role === 'user')
    const first = questions.length > last ? messages.indexOf(questions.at(-last)) : 0
    return wholeMessages(this.#chat, messages.slice(first))
  }

  async sync() {
    await settle(this.#chat)
    await saveHistory(this.#chat)
  }

  async delete() {
    await deleteConversation(this.#chat)
  }

  /** Records a POST. Returns its `turn` and the `log`, unless it is only a claim. */
  async #record(body) {
    await checkBody(body)
    if (body.turn.claim) {
      await recordClaim(this.#chat, body.turn)
      return undefined
    }
    const recorded = await recordTurn(this.#chat, withDigest(this.#chat, body))
    if (recorded.turn.resumes) await keepResumed(this.#chat, recorded)
    return recorded
  }
}

/** Starts a job. Resolves once there is a lease, by which pages would learn of this process's death. */
async function runInBackground(job, given) {
  const { waitUntil, ...options } = given
  /** @type {PromiseWithResolvers<void>} */
  const { promise: begun, resolve, reject } = Promise.withResolvers()
  const working = job.runToEnd({ ...options, onBegin: resolve }).then(resolve, async (error) => {
    if (job.hasBegun) await report(error, job.onError)
    else reject(error)
  })
  waitUntil?.(working)
  await begun
}

function checkChat({ load, save, generateMessageId, safeToRepeat }) {
  if (load !== undefined || save !== undefined) {
    checkFunction('with save, load', load)
    checkFunction('with load, save', save)
  }
  if (generateMessageId !== undefined) checkFunction('generateMessageId', generateMessageId)
  const areNames = Array.isArray(safeToRepeat) && safeToRepeat.every((name) => typeof name === 'string')
  if (!areNames) throw new TypeError(`safeToRepeat must be a list of tools' names, got ${quoted(safeToRepeat)}`)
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
