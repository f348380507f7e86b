import type { ModelMessage, TextStreamPart, UIMessage, UIMessageChunk } from 'ai'
import type { TokenOptions, WriteOptions, Written } from './server.js'

export interface ConversationOptions extends Pick<WriteOptions, 'fetch' | 'retryMs'> {
  /** The bus's URL up to the app's key, such as `http://127.0.0.1:6001/streams/app-key`. */
  streams: string
  /** The same for browsers, if it differs. */
  publicStreams?: string
  secret: string
  /** The seconds for which its streams last. The default is 30 days. */
  ttl?: number
}

export interface Turn {
  id: string
  question: UIMessage
  /** The turn that this one drops, with all behind it. */
  replaces?: string
}

/** What a page posts. */
export interface TurnRequest {
  turn: Turn
  messages: UIMessage[]
  [field: string]: unknown
}

type Output = { stream: ReadableStream<TextStreamPart<any>> } | ReadableStream<UIMessageChunk> | AsyncIterable<UIMessageChunk>

/** Starts the model for one attempt. Pass `abortSignal` on, so that Stop ends the model and its tools. */
export type Generate = (job: {
  messages: ModelMessage[]
  abortSignal: AbortSignal
  attempt: number
  body: TurnRequest
}) => Output | PromiseLike<Output>

export interface RespondOptions extends Pick<WriteOptions, 'lease' | 'name'>, Pick<TokenOptions, 'user'> {
  /** The default is 3. */
  attempts?: number
  /** Gets the message as pages show it, once. */
  onEnd?: (result: { turn: Turn; message: UIMessage; end: 'complete' | 'stopped' | 'failed' }) => unknown
  /** Gets the error of each attempt, and of `onEnd`. The default is `console.error`. */
  onError?: (error: unknown) => void
  /** Gets the work that goes on after the response, as Next.js's `after` does. */
  waitUntil?: (work: Promise<void>) => void
}

export class Conversation {
  constructor(name: string, options: ConversationOptions)
  /** Serves a page's GET and POST, and writes answers in this process. */
  respond(request: Request, generate: Generate, options?: RespondOptions): Promise<Response>
  /** Creates the conversation if need be, and returns the reply to a page's GET. */
  open(options?: Pick<TokenOptions, 'user' | 'ttl'>): Promise<{ url: string; token: string }>
  /** Records the turn of a page's POST. Throws a TypeError if the body is invalid. */
  ask(body: unknown): Promise<Turn>
  /** Makes one attempt, in place of any unfinished one. Throws if it fails, so that a queue repeats the job. */
  answer(
    body: TurnRequest,
    generate: Generate,
    options?: Pick<WriteOptions, 'lease' | 'name' | 'retryWithin' | 'signal'>,
  ): Promise<{ end: Written['end']; message: UIMessage } | { end: 'absent' | 'superseded'; message: undefined }>
  stop(turnId: string): Promise<void>
  /** Returns the messages of the last turns as they are now, by default of 20. */
  messages(options?: { last?: number }): Promise<UIMessage[]>
}
