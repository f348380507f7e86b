/**
 * Connects the AI SDK's runs to the guard of their answer, by a telemetry integration.
 *
 * A run is one call of streamText or generateText. The async context names the guard when the run starts. Later events
 * go by the run's id, since a stream's callbacks may have the context of whoever feeds it. Other runs are left alone.
 */

import { AsyncLocalStorage } from 'node:async_hooks'
import { registerTelemetry } from 'ai'

// A bundler may load this module once for each route, while the SDK has one list of integrations.
const SHARED = Symbol.for('riverbus.ai.telemetry.1')

/** Returns the `integration`, and the `context` with the current `guard` and `isInTool`. Registers them at first use. */
export function telemetry() {
  globalThis[SHARED] ??= register()
  return globalThis[SHARED]
}

function register() {
  const context = new AsyncLocalStorage()
  const runs = new Map() // weakly, by id: not every run reports its end
  const collected = new FinalizationRegistry((callId) => runs.delete(callId))
  const runOf = (event) => runs.get(event?.callId)?.deref()
  const onError = (event) => runOf(event)?.onError(event)
  const integration = {
    onStart(event) {
      const { guard, isInTool } = context.getStore() ?? {}
      const run = guard?.addRun(event, isInTool)
      if (!run) return undefined
      runs.set(event.callId, new WeakRef(run))
      collected.register(run, event.callId)
      return run.onStart()
    },
    onStepStart: (event) => runOf(event)?.onStepStart(event),
    onLanguageModelCallEnd: (event) => runOf(event)?.onLanguageModelCallEnd(event),
    executeTool: (event) => runOf(event)?.executeTool(event) ?? event.execute(),
    onToolExecutionEnd: (event) => runOf(event)?.onToolExecutionEnd(event),
    onStepError: onError,
    onError,
  }
  registerTelemetry(integration)
  return { context, integration }
}
