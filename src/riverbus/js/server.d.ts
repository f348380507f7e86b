export { StreamError } from './streams.js'
export * from './writer.js'

/** One right or several. Each is a name, or a prefix and `*`. */
export type Rights = string | Iterable<string>

export interface TokenOptions {
  /** Presence, signing in and revoking need a user. */
  user?: string | number | null
  /** The streams that the holder may read. */
  read?: Rights
  /** The streams that the holder may create, append to, close and delete. */
  write?: Rights
  /** The streams whose answers the holder may stop, without a right to write them. */
  stop?: Rights
  /** The private and presence channels that the holder may join. */
  subscribe?: Rights
  /** The channels in which the holder may also read the events from before it subscribed. */
  history?: Rights
  /** What other members of a presence channel see. */
  info?: unknown
  /** In seconds, up to 86,400. The default is an hour. */
  ttl?: number
}

/** Signs a token with an app's secret. Throws if an option is invalid, or if the token would exceed a limit. */
export function createToken(secret: string, options?: TokenOptions): string
