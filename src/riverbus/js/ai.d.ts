import type { AbstractChat, ChatStatus, ChatTransport, UIMessage } from 'ai'
import type { StreamEnd } from './streams.js'

export { StreamError } from './streams.js'

/** The `errorText` of a tool call whose backend died while it ran. */
export const UNKNOWN_OUTCOME: string

type Resolvable<Value> = Value | (() => Value | Promise<Value>)

export interface TransportOptions {
  /** The chat's id. */
  id: string
  /** The backend serves GET and POST at `api/id`. The default is `/api/chat`. */
  api?: string
  /** How many questions to load from the bus at first, and with each `loadEarlier`. The default is 20. */
  last?: number
  /** For requests to the backend. */
  headers?: Resolvable<Record<string, string> | Headers>
  credentials?: RequestCredentials
  /** More fields for each POST. */
  body?: Resolvable<object>
  /** For requests to the backend and the bus. */
  fetch?: typeof globalThis.fetch
  /** Has the backend go on with an answer that it has abandoned or cancelled, as in a deploy. The default is false. */
  resume?: boolean | (() => boolean)
  /** The names of the page's tools that may run again if another page has begun the call. */
  safeToRepeat?: readonly string[]
  /** Set it to false for a chat without `onToolCall`, which then leaves tool calls to other pages. */
  runsTools?: boolean | (() => boolean)
}

export interface UnfinishedCall {
  toolCallId: string
  toolName: string
  input: unknown
}

export interface ConversationState {
  /** That of the conversation, whichever device has asked. */
  status: ChatStatus
  error: Error | undefined
  /** How each answer has ended, by the id of its message. */
  ends: Record<string, StreamEnd | 'expired' | undefined>
  isLoading: boolean
  isReconnecting: boolean
  hasEarlier: boolean
  /** The backend has deleted the chat. It has no messages, and takes none. */
  isDeleted: boolean
  /** The last answer's calls that lack an output, and that another page may have begun. `addToolOutput` finishes one. */
  unfinishedCalls: UnfinishedCall[]
}

export class ConversationTransport<Message extends UIMessage = UIMessage> implements ChatTransport<Message> {
  constructor(options: TransportOptions)
  readonly state: ConversationState
  /** Keeps the conversation in a `Chat`, or in what `useChat` returns, until the returned function is called. */
  follow(
    chat: Pick<AbstractChat<Message>, 'messages' | 'sendMessage' | 'clearError'> & { stop?: () => unknown },
    onState?: (state: ConversationState) => void,
  ): () => void
  /** Stops the running answers and further tool calls, for all devices. A failure is reported in `state.error`. */
  stop: () => Promise<void>
  loadEarlier: () => Promise<void>
  clearError: () => void
  sendMessages: ChatTransport<Message>['sendMessages']
  reconnectToStream: ChatTransport<Message>['reconnectToStream']
}
