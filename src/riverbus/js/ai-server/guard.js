/**
 * Lets each tool call of an attempt run at most once.
 *
 * The order is: write the call's start to the journal, check that the attempt still holds its stream, run the tool,
 * write its result. A later attempt takes the stream before it reads the journal, so it sees every call that can run.
 * A call that does not pass this way marks the answer as unguarded, and then no attempt follows.
 */

import { ProviderCalls } from './provider-calls.js'
import { Run } from './run.js'
import { Transcript, hasResult } from './transcript.js'
import { handled } from '../outbox.js'
import { abortError } from '../platform.js'
import { StreamError, sleep } from '../retries.js'

// The SDK may begin a call before its chunk has come through the app's transforms, or the app may drop that chunk.
const CHUNK_SILENCE_MS = 1000
const CHUNK_WAITS_MAX = 30

export class Guard {
  earlierCalls = [] // the parts with results that the message had before this attempt's model
  keptCalls = [] // those of them that an interrupted attempt has made
  nestedIds = new Set()
  modelError // as the SDK has reported it. A chunk has only a text
  showsToolErrors = false
  #chat
  #turn
  #answer
  #journal
  #onLateResult
  #transcript
  #runs = []
  #aborter = new AbortController()
  #withheld = Promise.withResolvers()
  #calls = new Map() // for each call that has come here, the resolvers of its end
  #starts = []
  #withOutput = new Set() // the calls whose outputs the journal has
  #waiters = new Set()
  #unconfirmed = [] // approved calls for which no run has started yet
  #hasUnguardedCalls = false
  #hasStepCalls = false
  #isPassing = false
  #isStopped = false
  #isClosed = false

  constructor(chat, turn, answer, journal, onLateResult) {
    this.#chat = chat
    this.#turn = turn
    this.#answer = answer
    this.#journal = journal
    this.#onLateResult = onLateResult
    this.#transcript = new Transcript(turn.question)
    this.providerCalls = new ProviderCalls(journal, this.#transcript, (toolName) => this.isSafe(toolName))
    answer.signal.addEventListener('abort', () => this.fail(answer.signal.reason))
    if (answer.signal.aborted) this.fail(answer.signal.reason)
  }

  /** Aborts when the attempt is stopped, lost or failing. No call starts after that. */
  get signal() {
    return this.#aborter.signal
  }

  /** Rejects once a request is withheld, for which `generate` may be waiting. */
  get whenWithheld() {
    return handled(this.#withheld.promise)
  }

  get isStopped() {
    return this.#isStopped || this.#answer.isStopped
  }

  get isUnguarded() {
    return this.#hasUnguardedCalls || this.#unconfirmed.length > 0 || this.providerCalls.mayBeRunning
  }

  get hasStreamRun() {
    return this.#runs.some(({ isStream }) => isStream)
  }

  isSafe(toolName) {
    return this.#chat.safeToRepeat.includes(toolName)
  }

  fail(reason) {
    this.#aborter.abort(reason)
  }

  /** Fails, and never resolves. The SDK ignores a callback's error, and may lack our signal, so only waiting withholds a request. */
  withhold(reason) {
    this.fail(reason)
    this.#withheld.reject(this.signal.reason)
    return new Promise(() => {})
  }

  /** Writes the chunks that are kept of earlier attempts, and that make this message. */
  async keep(chunks, message) {
    for (const chunk of chunks) {
      this.#transcript.add(chunk)
      await this.#answer.append(chunk)
    }
    await this.#answer.flush() // for an app whose model gets `conversation.messages()`
    this.earlierCalls = message.parts.filter(hasResult)
    this.keptCalls = this.earlierCalls.filter(({ toolCallId }) => this.#turn.resumes || this.#transcript.newest(toolCallId))
  }

  /** Marks approved calls as unguarded until a run with their tools starts. Any other model would run them unseen. */
  async expectApproved() {
    this.#unconfirmed = this.#transcript.calls.filter(({ nth, state, toolName }) => nth === 0 && state === 'ready' && !this.isSafe(toolName))
    if (!this.#unconfirmed.length) return
    await this.#journal.write({ type: 'unguarded', provisional: true })
    try {
      await this.#checkHeld()
    } catch (error) {
      await this.#liftProvisional()
      throw error
    }
  }

  async confirmApproved() {
    const isGuarded = ({ runsAt, toolName }) => runsAt === 'backend' && this.#toolOf(toolName)
    if (this.#unconfirmed.length && this.#unconfirmed.every(isGuarded)) await this.#liftProvisional()
  }

  /** Returns the follower of a new run. Work that an app starts after a finished answer gets none. */
  addRun(event, isInTool) {
    if (['complete', 'stopped'].includes(this.#answer.end) && this.#isClosed) return undefined
    const run = new Run(this, event, isInTool)
    this.#runs.push(run)
    return run
  }

  /** Passes a chunk of the model on to the stream, after the journal has what a later attempt must know of it. */
  async pass(given) {
    const runsHere = given.type === 'tool-input-available' && !given.providerExecuted && this.#toolOf(given.toolName)?.execute
    const chunk = runsHere ? { ...given, runsAt: 'backend' } : given
    const call = this.#transcript.add(chunk)
    this.#isPassing = true
    try {
      await this.providerCalls.onChunk(chunk, call)
      if (call) await this.#onCallChunk(call, chunk)
      else if (chunk.type === 'finish-step') await this.#onStepEnd()
      await this.#answer.append(chunk)
    } finally {
      this.#isPassing = false
    }
  }

  /** Returns the call that is about to run, if the answer shows it. With `mayCome`, waits for it while chunks arrive. */
  async findCall(toolCallId, mayCome) {
    const find = () => this.#transcript.calls.findLast((call) => call.toolCallId === toolCallId && call.state === 'ready' && !this.#calls.has(call))
    for (let waits = 0; waits < CHUNK_WAITS_MAX; waits++) {
      if (find() || !mayCome || this.signal.aborted) break
      const { length } = this.#transcript.chunks
      await this.#waitUntil(find)
      const isSilent = this.#transcript.chunks.length === length && !this.#isPassing
      if (isSilent) break
    }
    return find()
  }

  /** Records that a call begins. Throws if it must not run. */
  async start(call) {
    this.signal.throwIfAborted()
    this.#calls.set(call, Promise.withResolvers())
    const starting = this.#recordStart(call)
    this.#starts.push(starting)
    await starting
  }

  /** Records that a call begins which the answer does not show, so that no later attempt could keep it. */
  async startUnseen(toolName) {
    this.signal.throwIfAborted()
    if (this.isSafe(toolName) || this.#isClosed) return
    await this.#markUnguarded()
    const { attempt, end } = await this.#chat.store.readAnswerState(this.#turn.id)
    const isBackgroundWork = end === 'complete' && attempt === this.#answer.attempt
    if (!isBackgroundWork) this.#checkState({ attempt, end })
  }

  /** Records that a request offers tools which the provider runs, and returns its span. Throws if it must not be sent. */
  async startSpan() {
    if (this.isStopped || this.#answer.end === 'complete') return undefined // no attempt follows
    this.signal.throwIfAborted()
    const span = await this.providerCalls.open()
    try {
      const state = await this.#chat.store.readAnswerState(this.#turn.id)
      if (state.end !== 'complete' || state.attempt !== this.#answer.attempt) this.#checkState(state)
    } catch (error) {
      await this.providerCalls.close(span)
      throw error
    }
    return span
  }

  /** Records that the provider has received a request which no run has shown, so that it may have offered any tool. */
  async onUnseenRequest() {
    if (!this.#hasUnguardedCalls) await this.#markUnguarded()
  }

  /** Records the end of a call, with its `output` or `errorText` if that is known. */
  async finish(call, result) {
    try {
      if (!result) return
      await this.#journal.write({ type: 'result', toolCallId: call.toolCallId, nth: call.nth, ...result })
      if ('output' in result) this.#withOutput.add(call)
      if (this.#isClosed) await this.#onLateResult()
    } catch (error) {
      this.fail(error)
    } finally {
      this.#calls.get(call).resolve()
    }
  }

  /** Waits until the journal says of each call whether it has begun. Results that come after this are late. */
  async close() {
    await Promise.allSettled(this.#starts)
    this.#isClosed = true
  }

  /** Waits for the tools that still run. */
  async whenIdle() {
    await Promise.all([...this.#calls.values()].map(({ promise }) => promise))
  }

  async #recordStart(call) {
    const { toolCallId, nth, toolName } = call
    try {
      await this.#journal.write({ type: 'start', toolCallId, nth, toolName }, this.#transcript.chunks)
      await this.#checkHeld()
    } catch (error) {
      this.fail(error)
      this.#calls.get(call).resolve()
      await this.#journal.write({ type: 'skip', toolCallId, nth })
      throw error
    }
  }

  async #onCallChunk(call, chunk) {
    for (const wake of this.#waiters) wake()
    const hasEscaped = this.#hasEscaped(call, chunk)
    if (hasEscaped && this.isSafe(call.toolName)) return
    this.#hasStepCalls = true
    const runsElsewhere = chunk.type === 'tool-input-available' && call.runsAt !== 'backend'
    const hasNewResult = call.state === 'finished' && !this.#withOutput.has(call)
    if (hasEscaped && !this.#hasUnguardedCalls) {
      await this.#markUnguarded()
      await this.#checkHeld()
    } else if (runsElsewhere || hasNewResult) {
      await this.#journal.writeChunks(this.#transcript.chunks)
    }
  }

  /** Returns whether a chunk shows that its call runs, or has run, without this guard. */
  #hasEscaped(call, { type }) {
    if (!this.hasStreamRun) return true
    if (call.runsAt === 'provider') return false
    if (type === 'tool-input-available') return !this.#toolOf(call.toolName)
    return type === 'tool-output-available' && !this.#calls.has(call) && !this.nestedIds.has(call.toolCallId)
  }

  async #onStepEnd() {
    if (this.#hasStepCalls) await this.#journal.writeChunks(this.#transcript.chunks)
    this.#hasStepCalls = false
  }

  async #markUnguarded() {
    this.#hasUnguardedCalls = true
    await this.#journal.write({ type: 'unguarded' })
    await this.#journal.writeChunks(this.#transcript.chunks)
  }

  async #liftProvisional() {
    await this.#journal.write({ type: 'guarded' })
    this.#unconfirmed = []
  }

  async #checkHeld() {
    this.#checkState(await this.#chat.store.readAnswerState(this.#turn.id))
  }

  /** Throws unless the stream is open at this attempt. */
  #checkState({ attempt, end }) {
    if (end === 'expired') this.fail(new StreamError('absent', 'the conversation was deleted'))
    else if (attempt !== this.#answer.attempt) this.fail(new StreamError('superseded', 'another attempt has taken the answer'))
    else if (end === 'stopped') this.fail(abortError('the answer was stopped'))
    else if (end) this.fail(new StreamError(end, `the answer has ended as ${end}`))
    this.#isStopped ||= end === 'stopped'
    this.signal.throwIfAborted()
  }

  #toolOf(name) {
    return this.#runs.findLast(({ isStream, tools }) => isStream && tools.has(name))?.tools.get(name)
  }

  async #waitUntil(holds) {
    const aborter = new AbortController()
    const wake = () => holds() && aborter.abort()
    this.#waiters.add(wake)
    await sleep(CHUNK_SILENCE_MS, aborter.signal)
    this.#waiters.delete(wake)
  }
}
