/**
 * Decides which tool calls a page's `onToolCall` gets, so that each runs at most once on all devices.
 *
 * A page claims a call through its backend, and reads from the log whether it was first. The page that has asked claims
 * calls as they arrive. Calls that are left over when the answer is complete go to any page.
 *
 * An answer that waits for a page's tool is already complete on the bus, so its stream cannot be stopped. A Stop is then
 * recorded as a claim with a reserved ID, after which no page starts a call of that answer.
 */

import { getToolName } from 'ai'
import { valueOf } from './ai-backend.js'
import { CallNames, waitingCalls } from './ai-tool-parts.js'
import { isStub } from './conversation.js'
import { randomId } from './platform.js'

const CLAIM_WAIT_MS = 30000 // for the log to show a claim
const END_WAIT_MS = 3000 // after a Stop, for the page to read how the answer has ended
const STOP_CLAIM = { toolCallId: 'riverbus:stop' }

export class PageTools {
  follower
  #page = randomId()
  #runsTools
  #safeToRepeat
  #handedOver = new Map() // by a call's name, the id under which the chat got it
  #usedClaims = new Set() // these identify a call even if the database has changed its input, and therefore its name
  #stopped = new WeakSet() // the exchanges that this page has stopped

  constructor({ runsTools, safeToRepeat }) {
    this.#runsTools = runsTools
    this.#safeToRepeat = safeToRepeat
  }

  /** Yields a draft's chunks. A call that this page must not run comes as unfinished input, which starts no tool. */
  async *guard(exchange, draft, request) {
    const claim = this.#claimer(exchange, draft, request)
    claimAhead(draft, claim).catch(() => {}) // the loop below meets the same error
    let names
    for await (const chunk of draft.read()) {
      if (chunk.type !== 'tool-input-available') {
        yield chunk
        continue
      }
      names ??= new CallNames(exchange.base)
      const name = names.next(chunk.toolName, chunk.input)
      const mayRun = (await claim(chunk)) && !draft.isIncomplete && !this.isStopped(exchange) && !this.#handedOver.has(name)
      if (mayRun) this.#noteHandOver(name, chunk, exchange)
      yield* mayRun ? [chunk] : asUnfinishedInput(chunk)
    }
  }

  /** Sorts the waiting calls that the chat has not got into those that it may run, and those that may have run elsewhere. */
  sort(message, exchange) {
    const waiting = waitingCalls(message)
    if (!waiting.length) return { open: [], unfinished: [] }
    const { byPart } = new CallNames(message)
    const isInChat = (part) => this.#handedOver.get(byPart.get(part)) === part.toolCallId || this.#usedClaims.has(claimKeyOf(part, exchange))
    const calls = waiting.filter((part) => !isInChat(part))
    const isBegun = (part) => this.#handedOver.has(byPart.get(part)) || !exchange || this.#mayRunElsewhere(part, exchange)
    const canRun = exchange?.end === 'complete' && valueOf(this.#runsTools) && !this.isStopped(exchange)
    const open = calls.filter((part) => canRun && (this.#isSafe(part) || !isBegun(part)))
    return { open, unfinished: calls.filter((part) => isBegun(part) && !open.includes(part)) }
  }

  /** Claims open calls, and returns those that this page may run. It leaves them all to a page that wins the first. */
  async claimOpen(calls, exchange, request, signal) {
    const won = []
    for (const part of calls) {
      const isRepeat = this.#isSafe(part) && this.#mayRunElsewhere(part, exchange)
      if (!isRepeat && !(await this.#claim(part, exchange, request, { signal, retryMs: Infinity }))) break
      won.push(part.toolCallId)
    }
    return won
  }

  /** Returns the chunks that make a chat run those of a message's calls that still wait. */
  handOver(message, toolCallIds, exchange) {
    const { byPart } = new CallNames(message)
    const calls = waitingCalls(message).filter(({ toolCallId }) => toolCallIds.includes(toolCallId))
    for (const part of calls) this.#noteHandOver(byPart.get(part), part, exchange)
    return calls.map((part) => ({ type: 'tool-input-available', ...callOf(part), dynamic: part.type === 'dynamic-tool' }))
  }

  /** Returns whether the user has pressed Stop for an answer, in this page or in another. */
  isStopped(exchange) {
    return this.#stopped.has(exchange) || this.follower.log.claimant(exchange.turn.id, STOP_CLAIM.toolCallId) !== undefined
  }

  /** Starts no further call of an answer. If the answer ends with calls that wait, tells the other pages too. */
  async stop(exchange, request) {
    const { follower } = this
    this.#stopped.add(exchange)
    await follower.until(() => !exchange.isRunning, END_WAIT_MS)
    if (exchange.end !== 'complete' || exchange.isOld) return
    const message = follower.view.messages.findLast(({ id }) => id === exchange.messageId)
    const mayHaveCalls = waitingCalls(message).length > 0 || (message && isStub(message))
    if (mayHaveCalls) await this.#claim(STOP_CLAIM, exchange, request)
  }

  #noteHandOver(name, call, exchange) {
    this.#handedOver.set(name, call.toolCallId)
    if (!call.runsAt) this.#usedClaims.add(claimKeyOf(call, exchange))
  }

  /** Returns a function that says whether the chat may get a call. It claims each only once. */
  #claimer(exchange, draft, request) {
    const claims = new Map()
    return async (chunk) => {
      const needsClaim = !chunk.runsAt && !chunk.providerExecuted && !exchange.isOld && valueOf(this.#runsTools)
      if (!needsClaim) return true
      if (draft.isIncomplete || request.abortSignal?.aborted) return false
      if (!claims.has(chunk.toolCallId)) claims.set(chunk.toolCallId, this.#claim(chunk, exchange, request))
      return claims.get(chunk.toolCallId).catch(() => false) // the call stays open, and is claimed again later
    }
  }

  async #claim({ toolCallId }, exchange, request, retryOptions) {
    const { follower } = this
    const { id, question: logged, after, epoch } = follower.log.turns.get(exchange.turn.id)
    const claimant = () => follower.log.claimant(id, toolCallId)
    if (!claimant()) {
      const question = await this.#questionToPost(logged)
      const turn = { id, question, after, epoch, claim: { toolCallId, page: this.#page } }
      await follower.backend.send(turn, [question], request, { signal: follower.signal, ...retryOptions })
      await follower.until(claimant, CLAIM_WAIT_MS)
    }
    return claimant() === this.#page
  }

  /** Returns a claim's question. A route without `load` may store what it gets, so it must get no large message's excerpt. */
  #questionToPost(logged) {
    return this.follower.window.stored ? logged : this.follower.readWhole(logged)
  }

  #isSafe(part) {
    return this.#safeToRepeat.includes(getToolName(part))
  }

  #mayRunElsewhere({ toolCallId }, exchange) {
    const { log, window, exchangeOf } = this.follower
    const isInherited = waitingCalls(exchange.turn.question).some((part) => part.toolCallId === toolCallId)
    const writers = isInherited ? window.turns.map(exchangeOf).filter((each) => each.messageId === exchange.messageId) : [exchange]
    const isClaimedByOther = ({ turn }) => ![undefined, this.#page].includes(log.claimant(turn.id, toolCallId))
    return writers.some((each) => each.isOld || isClaimedByOther(each))
  }
}

export function callOf(part) {
  return { toolCallId: part.toolCallId, toolName: getToolName(part), input: part.input }
}

function claimKeyOf({ toolCallId }, exchange) {
  return `${exchange?.turn.id} ${toolCallId}`
}

/** Claims calls while the chat is busy with an earlier one. Otherwise two pages might each get half of a step's outputs. */
async function claimAhead(draft, claim) {
  for await (const chunk of draft.read()) {
    if (chunk.type === 'tool-input-available' && !(await claim(chunk))) return
  }
}

function asUnfinishedInput({ input, ...chunk }) {
  const delta = { type: 'tool-input-delta', toolCallId: chunk.toolCallId, inputTextDelta: JSON.stringify(input) ?? '' }
  return [{ ...chunk, type: 'tool-input-start' }, delta]
}
