import type { ModelMessage, Telemetry, TextStreamPart, UIMessage, UIMessageChunk } from 'ai'
import type { TokenOptions, WriteOptions, Written } from './server.js'

/** The `errorText` of a tool call that was interrupted, and may have taken effect. */
export const UNKNOWN_OUTCOME: string

/** The refusal of a page's POST. Send its `message` with its `status`. */
export class BadTurn extends TypeError {
  private constructor()
  /** The turn is invalid (400), is stale (409), is of a deleted conversation (410), or is too large (413). */
  readonly status: 400 | 409 | 410 | 413
}

export interface ConversationOptions<Message extends UIMessage = UIMessage> extends Pick<WriteOptions, 'fetch' | 'retryMs'> {
  /** The bus's URL up to the app's key, such as `http://127.0.0.1:6001/streams/app-key`. */
  streams: string
  /** The same for browsers, if it differs. */
  publicStreams?: string
  secret: string
  /** The seconds for which it lasts on the bus after its last use. With `save`, at least 7 days. Without `ttl`, a new stream lasts 30 days, and an existing stream keeps its expiry. */
  ttl?: number
  /** Returns all stored messages in their order. Give both `load` and `save`, or neither. */
  load?: () => readonly Message[] | PromiseLike<readonly Message[]>
  /** Replaces all stored messages, in one transaction. */
  save?: (messages: Message[]) => unknown
  /** Returns the id of a new answer. */
  generateMessageId?: () => string | PromiseLike<string>
  /** The names of the tools that may run again if a call was interrupted, including those that the provider runs. */
  safeToRepeat?: readonly string[]
}

export interface Turn<Message extends UIMessage = UIMessage> {
  id: string
  /** The user's message, or the assistant's that the turn continues. */
  question: Message
  /** The id of the message that the question follows. */
  after?: string | null
  /** The id of the message that this turn drops, with all behind it. */
  drops?: string
  /** The turn that this one drops, with all behind it. */
  replaces?: string
  /** Whether it goes on with an interrupted answer. */
  resumes?: boolean
  /** The answer's id, from `generateMessageId`. */
  messageId?: string
  /** A checksum of the posted `messages`, by which the backend knows whether your route has changed them. */
  digest?: string
  /** With this, the POST only asks to run a tool in a page, and needs no answer. */
  claim?: { toolCallId: string; page: string }
}

/**
 * What a page posts. `generate` gets it with the recorded turn, and with the model's history as `messages`.
 * Without `load`, a route may mask, trim or replace the posted `messages`, and the model then receives those.
 */
export interface TurnRequest<Message extends UIMessage = UIMessage> {
  turn: Turn<Message>
  messages: Message[]
  [field: string]: unknown
}

type Output = { stream: ReadableStream<TextStreamPart<any>> } | ReadableStream<UIMessageChunk> | AsyncIterable<UIMessageChunk>

/** Starts the model for one attempt. Pass `abortSignal` on, so that Stop ends the model and its tools. */
export type Generate<Message extends UIMessage = UIMessage> = (job: {
  /** The history, and the steps that are kept of earlier attempts. */
  messages: ModelMessage[]
  abortSignal: AbortSignal
  /** Counts from 1. If you read it, as for a fallback provider, another attempt follows even a provider's refusal. */
  attempt: number
  body: TurnRequest<Message>
  /** Records tool calls. If you pass `telemetry.integrations` to the SDK, add it there. */
  telemetry: Telemetry
}) => Output | PromiseLike<Output>

export interface OpenOptions extends Pick<TokenOptions, 'user' | 'ttl'> {
  /** Gets the error of a `save`, which does not fail the call. The default is `console.error`. */
  onError?: (error: unknown) => unknown
}

/** The reply to a page's GET. Send all of it. */
export type Opened<Message extends UIMessage = UIMessage> = {
  url: string
  token: string
  version: string
  epoch?: string
  messages?: Message[]
  saved?: string | null
}

export interface RespondOptions<Message extends UIMessage = UIMessage> extends Pick<WriteOptions, 'lease' | 'name'>, Pick<TokenOptions, 'user'> {
  /** The default is 3. */
  attempts?: number
  /** Gets the message as pages show it, once. */
  onEnd?: (result: { turn: Turn<Message>; message: Message; end: 'complete' | 'stopped' | 'failed' }) => unknown
  /**
   * Gets the error of each attempt, of `save` and of `onEnd`. The default is `console.error`.
   * If the answer fails, pages show the last string that it has returned for an attempt.
   */
  onError?: (error: unknown) => unknown
  /** Gets the work that goes on after the response, as Next.js's `after` does. */
  waitUntil?: (work: Promise<void>) => void
}

export interface AnswerOptions extends Pick<WriteOptions, 'lease' | 'name' | 'retryWithin' | 'signal'> {
  /** Gets the attempt's error before it is thrown. If it returns a string, and no attempt follows, pages show that. */
  onError?: (error: unknown) => unknown
}

export class Conversation<Message extends UIMessage = UIMessage> {
  constructor(name: string, options: ConversationOptions<Message>)
  /** Serves a page's GET and POST, and writes answers in this process. */
  respond(request: Request, generate: Generate<Message>, options?: RespondOptions<Message>): Promise<Response>
  /** Creates the conversation if need be, does what `sync` does, and returns the reply to a page's GET. */
  open(options?: OpenOptions): Promise<Opened<Message>>
  /** Records the turn of a page's POST, or throws a BadTurn. */
  ask(body: unknown): Promise<Turn<Message>>
  /**
   * Makes one attempt, which goes on from any unfinished one. Throws if it fails, so that a queue repeats the job.
   * After a final failure, a repeat returns the end `failed`, and calls no model.
   */
  answer(
    body: TurnRequest,
    generate: Generate<Message>,
    options?: AnswerOptions,
  ): Promise<{ end: Written['end'] | 'failed'; message: Message } | { end: 'absent' | 'superseded'; message: undefined }>
  stop(turnId: string): Promise<void>
  /** Returns the history as it is now, from the last questions on, by default 20. */
  messages(options?: { last?: number }): Promise<Message[]>
  /** Records and saves the answers that a backend has left behind when it died. */
  sync(): Promise<void>
  /** Stops its models, removes it from the bus, tells its pages, and saves an empty list. Repeat it if it throws. */
  delete(): Promise<void>
}
