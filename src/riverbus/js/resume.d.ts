/** What a channel is told of events that it does not keep any more: those after one id, up to another. */
export interface Gap {
  after: string
  until: string
  /** Present if the events exist, but precede the client's admission to a private channel, or can't be decrypted. */
  reason?: 'history_not_granted' | 'undecryptable'
}

/** Where a subscription begins: with the newest events, 1,000 at most, or after an event's id. */
export type History = { last: number; since?: undefined } | { since: string; last?: undefined }

/** Makes a `Pusher` go on where it was when its connection is lost. Returns the same object. See resume.js. */
export function resumable<P extends object>(pusher: P): P

/**
 * Begins a subscription with the channel's history. Returns the same channel.
 *
 * Give it what `pusher.subscribe` or Echo has just returned. It throws if `history` is invalid, if the `Pusher` is not
 * resumable, or if the subscription has begun already.
 */
export function withHistory<C extends object>(channel: C, history: History): C

/** The id to give as `since` in order to go on from here. In a handler, that of its event. Undefined until subscribed. */
export function lastEventId(channel: object): string | undefined

/**
 * Authorizes a `Pusher`'s private and presence channels, and its sign-in, by one token. Returns the same object.
 *
 * `fetchToken` asks the backend for a new one. It is called again before that expires, and after a refusal. Then it gets
 * `{ status, reason }`, and must not take the token from a cache.
 */
export function withToken<P extends object>(pusher: P, fetchToken: (refusal?: any) => string | Promise<string>): P

// The rest serves the other modules, and is not for applications.

/** @internal */
export function interceptFrames(connection: object, intercept: (frame: any, deliver: () => void) => void): void
/** @internal */
export function keepAuthorizing<C>(channel: C): C
/** @internal */
export function keepConnected(connection: object): void
/** @internal */
export function retryPauseMs(failures: number, options?: { firstMs?: number; maxMs?: number; spread?: number }): number
/** @internal */
export function randomized(ms: number, spread?: number): number
/** @internal */
export function within<T>(ms: number, ask: () => T, problem: string): Promise<Awaited<T>>
/** @internal */
export const SILENT: Error
/** @internal */
export const QUIET_MS: number
/** @internal */
export class SilenceDetector {
  expect(onSilent: () => void, options?: { quietMs?: number; isAnswer?: boolean }): { onArrived(): void; cancel(): void }
  onLost(): void
  watch<T>(promise: Promise<T>, options?: { quietMs?: number; isAnswer?: boolean }): Promise<T>
}
