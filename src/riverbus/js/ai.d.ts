import type { AbstractChat, ChatStatus, ChatTransport, UIMessage } from 'ai'
import type { StreamEnd } from './streams.js'

export { StreamError } from './streams.js'

type Resolvable<Value> = Value | (() => Value | Promise<Value>)

export interface TransportOptions {
  /** The chat's id. */
  id: string
  /** The backend serves GET and POST at `api/id`. The default is `/api/chat`. */
  api?: string
  /** How many turns to load at first, and with each `loadEarlier`. The default is 20. */
  last?: number
  /** For requests to the backend. */
  headers?: Resolvable<Record<string, string> | Headers>
  credentials?: RequestCredentials
  /** More fields for each POST. */
  body?: Resolvable<object>
  /** For requests to the backend and the bus. */
  fetch?: typeof globalThis.fetch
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
}

export class ConversationTransport<Message extends UIMessage = UIMessage> implements ChatTransport<Message> {
  constructor(options: TransportOptions)
  readonly state: ConversationState
  /** Keeps the conversation in a `Chat`, or in what `useChat` returns, until the returned function is called. */
  follow(
    chat: Pick<AbstractChat<Message>, 'messages' | 'sendMessage' | 'clearError'>,
    onState?: (state: ConversationState) => void,
  ): () => void
  /** Stops the running answers, for all devices. A failure goes to `state.error`. */
  stop: () => Promise<void>
  loadEarlier: () => Promise<void>
  clearError: () => void
  sendMessages: ChatTransport<Message>['sendMessages']
  reconnectToStream: ChatTransport<Message>['reconnectToStream']
}
