/**
 * Tells which of a request's `providerOptions` might make the provider run a tool, as Anthropic's `mcpServers` does.
 *
 * Providers add options all the time, so every option counts unless it is known to affect only the model's output or cost.
 */

const HARMLESS = new Set([
  'effort', 'reasoning', 'reasoningEffort', 'reasoningFormat', 'reasoningSummary', 'sendReasoning', 'thinking', 'thinkingConfig',
  'cacheControl', 'promptCacheKey', 'promptCacheRetention', 'serviceTier',
  'labels', 'metadata', 'safetyIdentifier', 'safetySettings', 'store', 'user',
  'include', 'logitBias', 'logprobs', 'maxCompletionTokens', 'strictJsonSchema', 'structuredOutputs', 'textVerbosity',
  'disableParallelToolUse', 'parallelToolCalls', 'toolStreaming',
])

/** Returns the names of the options that are not known to be harmless. */
export function unknownOptions(providerOptions) {
  const options = Object.values(providerOptions ?? {}).flatMap((ofProvider) => Object.entries(ofProvider ?? {}))
  return options.filter(([name, value]) => value !== undefined && !HARMLESS.has(name)).map(([name]) => name)
}
