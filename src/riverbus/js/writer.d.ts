import type { StreamEnd } from './streams.js'

export interface CreateOptions {
  /** The app's secret. Keep it out of browsers. */
  secret?: string
  /** In place of the secret: a token with the right `write`, or a function that returns a new one. */
  token?: string | import('./streams.js').TokenFunction
  /** The seconds without a write after which the stream expires. */
  ttl?: number
  /** Cancels the call, which throws the signal's reason. */
  signal?: AbortSignal
  /** How long to repeat a request that keeps failing. The default is two minutes. */
  retryMs?: number
  fetch?: (url: string, init: RequestInit) => Promise<Response>
}

export interface WriteOptions extends CreateOptions {
  /** @internal Conversations set this so that `ttl` applies only to a new stream. */
  isDefaultTtl?: boolean
  /** What to do if an earlier attempt has not finished the answer. By default, that is an error. */
  again?: 'restart' | 'continue'
  /** With `again: 'continue'`: replaces what came from this step on. Readers see that as a restart. */
  fromStep?: string
  /** With `false`, a stream that is absent, as after a deletion, stays so, and the call throws `absent`. */
  create?: boolean
  /** The seconds within which readers learn that this process has died. The default is 20. */
  lease?: number
  /** The seconds for which readers wait for another attempt, if this one fails. The default is 0. */
  retryWithin?: number
  /** What the console calls this writer. */
  name?: string
}

/** The stream that a function writes. Once `signal` has aborted, each method rejects with its reason. */
export interface Answer<Message = unknown> {
  /** Adds a JSON value as one message. Waits for the bus only while more than 1 MiB is not stored. */
  append(message: Message): Promise<void>
  /** Adds a message, and returns its id once it is on disk. */
  write(message: Message): Promise<string>
  /** Waits until all messages so far are on disk. */
  flush(): Promise<void>
  /** Marks where a step begins, for `fromStep`, and waits as `flush` does. Each step must have its own name. */
  step(name: string): Promise<void>
  /** Appends each item. Closes the source when `signal` aborts. An error that is not caught fails the answer. */
  pipe(source: Iterable<Message> | AsyncIterable<Message> | ReadableStream<Message>): Promise<void>
  /** Aborts when the answer is stopped, cancelled or lost, or has failed. Pass it to the model and its tools. */
  readonly signal: AbortSignal
  readonly isStopped: boolean
  /** Counts from 1. */
  readonly attempt: number
  /** With `again: 'continue'`, the messages that the stream had. */
  readonly earlier: readonly Message[]
  /** How the attempt has ended, once the bus has said so. */
  readonly end: StreamEnd | undefined
}

export interface Written {
  attempt: number
  end: 'complete' | 'stopped'
  isStopped: boolean
}

/**
 * Takes a stream, calls `write`, and ends the stream. Throws unless the answer is complete or stopped.
 * If it was so before, `write` is not called.
 */
export function writeStream<Message = unknown>(
  url: string | URL,
  options: WriteOptions,
  write: (answer: Answer<Message>) => unknown,
): Promise<Written>

/** Creates an empty JSON stream, so that readers can wait for its writer. Leaves an existing stream as it is. */
export function createStream(url: string | URL, options?: CreateOptions): Promise<void>

/** Stops an answer. Does nothing if it has ended, or is absent. A `token` needs the right `stop` or `write`. */
export function stop(url: string | URL, options?: Omit<CreateOptions, 'ttl'>): Promise<void>
