/** Where a reader begins: with the last N messages, at an id that XADD returned, or after one. By default, with the first. */
export type Start =
  | { last?: number; from?: undefined; since?: undefined }
  | { from: string; last?: undefined; since?: undefined }
  | { since: string; last?: undefined; from?: undefined }

/** How an answer has ended. After the last three, it is incomplete. */
export type StreamEnd = 'complete' | 'stopped' | 'failed' | 'cancelled' | 'abandoned'

/** What a reader needs of `fetch`. */
export type Fetch = (
  url: string,
  init: { method: string; headers: Record<string, string>; body?: string; signal: AbortSignal },
) => Promise<Pick<Response, 'ok' | 'status' | 'headers' | 'text'>>

export type ReadOptions = Start & {
  /** A function that asks the backend for a new token. Or a fixed token, or in a backend the app's secret. */
  token?: string | TokenFunction
  /** Replaces the global `fetch`. If its responses have no streaming body, the reader uses long polls. */
  fetch?: Fetch
  /** Ends the reading, which throws the signal's reason. The writer goes on. */
  signal?: AbortSignal
  /** How long to keep trying while every attempt fails. The default is two minutes. */
  retryMs?: number
  /** Called for each failure that is followed by another attempt. */
  onRetry?: (error: unknown) => void
  /** Clears what was shown, when a repeated job has replaced the stream. The loop then reads it from the start. */
  onRestart?: (attempt: number) => unknown
}

/** A stream's messages. After a `break` or an error, a new loop continues with the next message. */
export interface StreamReader<Message> extends AsyncIterable<Message> {
  /** The writer's attempt as of the last response, or 0 for a stream without a writer. */
  readonly attempt: number | undefined
  /** How the answer has ended, once the loop has. A stream without a writer tells only a failure. */
  readonly end: StreamEnd | undefined
  /** Closes the stream for its writer and all readers, which still get what was written. Needs the right `write`. */
  stop(): Promise<void>
}

/** Why a stream was not read or written to its end, or not stopped. */
export class StreamError extends Error {
  private constructor()
  readonly code:
    | ('refused' | 'unreachable' | 'unreadable') // of a request
    | ('failed' | 'cancelled' | 'abandoned') // the answer's end
    | ('taken' | 'superseded' | 'lost' | 'absent' | 'unsupported') // only for a writer
  /** The HTTP status of the last response, if that was an error. */
  readonly status?: number
  /** The bus's code for that response, such as `stream_not_found`. A proxy's response has none. */
  readonly errorCode?: string
}

/** Reads a JSON stream, each message once and in order. A loop over it ends when the stream is closed, or it throws. */
export function readStream<Message = unknown>(url: string | URL, options?: ReadOptions): StreamReader<Message>

/** Returns a token. After a refusal it gets `{ status, reason }`, and must not take the next from a cache. */
export type TokenFunction = (refusal?: any) => string | Promise<string>
