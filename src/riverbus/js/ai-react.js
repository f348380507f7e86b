'use client'

/** The AI SDK's `useChat` on a conversation. ai-react.d.ts describes the interface. */

import { useChat } from '@ai-sdk/react'
import { useEffect, useMemo, useRef, useState } from 'react'
import { valueOf } from './ai-backend.js'
import { ConversationTransport } from './ai.js'

/** @import { ConversationState, TransportOptions } from './ai.js' */

/** @param {TransportOptions} options */
export function useConversation({ id, api, last, headers, body, credentials, fetch, ...chatOptions } = /** @type {any} */ ({})) {
  const latest = useRef({ headers, body, fetch })
  useEffect(() => {
    latest.current = { headers, body, fetch }
  })

  const transport = useMemo(() => {
    const ofLatestRender = {
      headers: () => valueOf(latest.current.headers),
      body: () => valueOf(latest.current.body),
      fetch: fetch && ((url, init) => (latest.current.fetch ?? globalThis.fetch)(url, init)),
    }
    return new ConversationTransport({ id, api, last, credentials, ...ofLatestRender })
  }, [id, api, last, credentials])
  const chat = useChat({ ...chatOptions, id, transport })
  const [shown, show] = useState(/** @type {{ transport: object, state: ConversationState } | null} */ (null))
  useEffect(() => transport.follow(chat, (state) => show({ transport, state })), [transport, chat.setMessages])

  const state = shown?.transport === transport ? shown.state : transport.state
  const { stop, loadEarlier, clearError } = transport
  const status = state.status === 'ready' ? chat.status : state.status
  return { ...chat, ...state, status, error: state.error ?? chat.error, stop, loadEarlier, clearError }
}
