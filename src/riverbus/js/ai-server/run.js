/** Follows one call of streamText or generateText for a guard, and refuses the tool calls that would repeat an earlier one. */

import { isDeepStrictEqual } from 'node:util'
import { getToolName, toUIMessageStream } from 'ai'
import { UNKNOWN_OUTCOME } from '../ai-messages.js'
import { finalFailure } from './failures.js'
import { unknownOptions } from './provider-options.js'
import { telemetry } from './telemetry.js'
import { asJson } from './transcript.js'

const HIDDEN_ERROR = 'An error occurred.' // as the SDK words it
const REPEATS_UNKNOWN = 'This call was not run: the same call was interrupted before, and may have taken effect. Ask the user.'
const REPEATS_KEPT = 'This call was not run: the same call has run before. Use its result.'

export class Run {
  #guard
  #isInTool
  #answeredIds // of the calls whose results its prompt has behind the last question
  #isShown // whether its chunks may reach the answer
  #isForced = false
  #span // of the current request, if it may offer tools that the provider runs
  #started = new Map() // by id

  constructor(guard, { operationId, tools, messages }, isInTool) {
    this.#guard = guard
    this.#isInTool = isInTool
    this.#answeredIds = answeredIdsOf(messages ?? [])
    this.isStream = operationId === 'ai.streamText'
    this.#isShown = this.isStream
    this.tools = new Map(Object.entries(tools ?? {}))
  }

  onStart() {
    return this.#guard.confirmApproved()
  }

  async onStepStart({ stepNumber, toolChoice, tools, activeTools, providerOptions, recordInputs }) {
    // A later attempt counts its steps from 0, so an app that forces its first call does so again.
    this.#isForced = stepNumber === 0 && ['tool', 'required'].includes(toolChoice?.type ?? toolChoice)
    if (this.#isInTool) return // a sub-agent's requests are part of the call that runs it
    const guard = this.#guard
    guard.modelError = undefined
    guard.providerCalls.onRequest()
    const isOffered = ([name, tool]) => tool?.isProviderExecuted && (activeTools?.includes(name) ?? true) && !guard.isSafe(name)
    const isUnknown = recordInputs === false || unknownOptions(providerOptions).some((name) => !guard.isSafe(name))
    this.#span = isUnknown || Object.entries(tools ?? {}).some(isOffered) ? await this.#startSpan() : undefined
  }

  async onLanguageModelCallEnd({ content, finishReason, recordOutputs }) {
    const isKnown = this.#span && finishReason !== 'error' && recordOutputs !== false
    if (isKnown) await this.#guard.providerCalls.onResponse(this.#span, content)
  }

  onError({ error }) {
    if (!this.#isInTool) this.#guard.modelError = error
  }

  async executeTool({ toolCall, execute }) {
    const guard = this.#guard
    if (this.#isInTool) guard.nestedIds.add(toolCall.toolCallId) // a sub-agent's calls are part of the call that runs it
    else await this.#start(toolCall)
    return telemetry().context.run({ guard, isInTool: true }, execute)
  }

  async onToolExecutionEnd(event) {
    const call = this.#started.get(event.toolCall.toolCallId)
    if (!call) return
    this.#started.delete(call.toolCallId)
    await this.#guard.finish(call, await this.#resultOf(event))
  }

  async #startSpan() {
    const guard = this.#guard
    try {
      this.#checkPrompt()
      const isForcedAgain = this.#isForced && guard.keptCalls.some((part) => part.providerExecuted && !guard.isSafe(getToolName(part)))
      if (isForcedAgain) throw finalFailure('toolChoice would make the provider run the tool of an earlier attempt again')
      return await guard.startSpan()
    } catch (error) {
      return guard.isStopped ? undefined : guard.withhold(error)
    }
  }

  /** Ends the answer if the model has not received the results of the calls that are kept. */
  #checkPrompt() {
    const guard = this.#guard
    const isKnownToModel = (part) => guard.isSafe(getToolName(part)) || this.#answeredIds.has(part.toolCallId)
    if (guard.keptCalls.every(isKnownToModel)) return
    guard.fail(finalFailure('generate must give the model its messages, or the tools of an earlier attempt would run again'))
    throw guard.signal.reason
  }

  async #start({ toolCallId, toolName, input }) {
    const guard = this.#guard
    const call = await guard.findCall(toolCallId, this.#isShown)
    if (!guard.isSafe(toolName)) this.#refuseRepeats(call ?? { toolCallId, toolName, input })
    if (call) {
      await guard.start(call)
      this.#started.set(toolCallId, call)
    } else {
      this.#isShown = false
      await guard.startUnseen(toolName)
    }
  }

  #refuseRepeats({ toolCallId, toolName, input, nth }) {
    const guard = this.#guard
    this.#checkPrompt()
    const isApprovedByUser = nth === 0
    if (isApprovedByUser) return
    const isSame = (part) => getToolName(part) === toolName && isDeepStrictEqual(part.input, asJson(input))
    if (guard.earlierCalls.some((part) => part.errorText === UNKNOWN_OUTCOME && isSame(part))) throw new Error(REPEATS_UNKNOWN)
    const isFromOldPrompt = nth === undefined && guard.earlierCalls.some((part) => part.toolCallId === toolCallId && isSame(part))
    const isForcedAgain = this.#isForced && guard.keptCalls.some(isSame)
    if (isFromOldPrompt || isForcedAgain) throw new Error(REPEATS_KEPT)
  }

  /** Returns a call's `output` or `errorText`, if it is known. */
  async #resultOf({ toolOutput, recordOutputs }) {
    if (recordOutputs === false) return undefined
    if (toolOutput.type === 'tool-result') return { output: toolOutput.output ?? null }
    if (this.#guard.signal.aborted) return undefined // it was cut short, perhaps after its effect
    const chunk = this.#guard.showsToolErrors ? await chunkOf(toolOutput) : undefined
    return { errorText: chunk?.type === 'tool-output-error' ? chunk.errorText : HIDDEN_ERROR }
  }
}

async function chunkOf(part) {
  // @ts-expect-error: Node.js has ReadableStream.from, and the DOM's types lack it
  const { value } = await toUIMessageStream({ stream: ReadableStream.from([part]) }).getReader().read()
  return value
}

function answeredIdsOf(prompt) {
  const answer = prompt.slice(prompt.findLastIndex(({ role }) => role === 'user') + 1)
  const results = answer.flatMap(({ content }) => content).filter(({ type }) => type === 'tool-result')
  return new Set(results.map(({ toolCallId }) => toolCallId))
}
