'use client'

/** The hook for an answer. react.d.ts describes the interface, and answer-store.js does the reading. */

import { useCallback, useEffect, useMemo, useReducer, useRef, useSyncExternalStore } from 'react'
import { AnswerStore } from './answer-store.js'

export function useAnswer(url, options = {}) {
  const latest = useRef(options)
  useEffect(() => {
    latest.current = options
  })

  const { token, last, from, since } = options
  const address = url instanceof URL ? url.href : url
  const [restarts, restart] = useReducer((count) => count + 1, 0)
  const store = useMemo(() => new AnswerStore(address, () => latest.current), [address, last, from, since, restarts])

  // React subscribes again for another fixed token, and the store continues with that.
  const tokenKey = typeof token === 'string' ? token : typeof token
  const subscribe = useCallback((onChange) => store.subscribe(onChange), [store, tokenKey])
  const snapshot = useSyncExternalStore(subscribe, store.getSnapshot, store.getSnapshot)
  return useMemo(() => ({ ...snapshot, stop: store.stop, restart }), [snapshot, store])
}
