/**
 * Feeds views from a `Pusher` that the application may use too.
 *
 * pusher-js does not count a channel's users, so the feed watches the application's calls of `subscribe` and
 * `unsubscribe`. It takes events from the frames, because the application may unbind all handlers of a channel.
 */

import { RESET_CHANNEL, readData } from './live-view.js'
import { interceptFrames, keepAuthorizing, keepConnected, lastEventId } from './resume.js'

const FAILED = 'pusher:subscription_error'
const feeds = new WeakMap() // by Pusher

/** Feeds a view until the returned function is called. */
export function followPusher(pusher, view) {
  if (!feeds.has(pusher)) feeds.set(pusher, new Feed(pusher))
  const feed = feeds.get(pusher)
  feed.add(view)
  return () => feed.remove(view)
}

class Feed {
  constructor(pusher) {
    this.pusher = pusher
    this.views = new Set()
    // By name: { channel, isShared, onError, error, leftAt }. `isShared` is true if the application has subscribed too.
    this.subscriptions = new Map()
    this.isOffline = false // the browser has said so, and no frame has come since
    this.onOffline = () => {
      this.isOffline = true
      this.report()
    }
    keepConnected(pusher.connection)
    this.watchApplication()
    this.watchConnection()
    interceptFrames(pusher.connection, (frame, deliver) => this.onFrame(frame, deliver))
  }

  add(view) {
    this.views.add(view)
    globalThis.addEventListener?.('offline', this.onOffline)
    for (const name of namesOf(view)) {
      if (!this.subscriptions.has(name)) this.subscribe(name)
    }
    this.report()
  }

  remove(view) {
    this.views.delete(view)
    if (!this.views.size) globalThis.removeEventListener?.('offline', this.onOffline)
    for (const name of namesOf(view)) {
      if (this.viewsOf(name).length) continue
      const { channel, isShared, onError } = this.subscriptions.get(name)
      this.subscriptions.delete(name)
      channel.unbind(FAILED, onError)
      if (!isShared) this.pusher.unsubscribe(name)
    }
  }

  viewsOf(name) {
    return [...this.views].filter((view) => namesOf(view).includes(name))
  }

  subscribe(name) {
    const { pusher } = this
    const isShared = Boolean(pusher.channel(name)) && !pusher.channel(name).subscriptionCancelled
    const channel = keepAuthorizing(pusher.channels.add(name, pusher))
    const onError = (refusal) => {
      const error = new Error(`can't subscribe to ${name}: ${refusal?.error ?? refusal}`)
      this.subscriptions.get(name).error = Object.assign(error, { status: refusal?.status })
      this.report()
    }
    const subscription = { channel, isShared, onError }
    this.subscriptions.set(name, subscription)
    channel.bind(FAILED, onError)
    this.asFeed(() => pusher.subscribe(name))
  }

  /** Runs a function whose calls of `subscribe` are not the application's. */
  asFeed(call) {
    this.isSubscribing = true
    try {
      call()
    } finally {
      this.isSubscribing = false
    }
  }

  watchApplication() {
    const { pusher, subscriptions } = this
    const { subscribe, subscribeAll, unsubscribe } = pusher
    pusher.subscribeAll = () => this.asFeed(() => subscribeAll.call(pusher)) // pusher-js calls it at each connect
    pusher.subscribe = (name) => {
      if (subscriptions.has(name) && !this.isSubscribing) subscriptions.get(name).isShared = true
      return subscribe.call(pusher, name)
    }
    pusher.unsubscribe = (name) => {
      unsubscribe.call(pusher, name)
      // A pending channel stays until its confirmation, and then pusher-js calls this again.
      if (!subscriptions.has(name) || pusher.channel(name)) return
      this.subscribe(name)
      this.report()
    }
  }

  watchConnection() {
    const { connection } = this.pusher
    connection.bind('state_change', ({ current }) => {
      for (const each of this.subscriptions.values()) each.leftAt = lastEventId(each.channel)
      if (current === 'connected') this.error = undefined
      this.report()
    })
    connection.bind('connecting_in', () => this.report()) // the state stays "connected" during this pause
    connection.bind('error', (failure) => {
      const message = (failure?.error ?? failure)?.data?.message
      if (message) this.error = new Error(message)
    })
  }

  onFrame({ channel: name, event, data, id, outbox_row: row }, deliver) {
    const subscription = this.subscriptions.get(name)
    const isConfirmation = event === 'pusher_internal:subscription_succeeded'
    const changesStatus = isConfirmation || event === FAILED || this.isOffline
    this.isOffline = false
    if (event === FAILED) this.onRefused(name, readData(data))
    if (isConfirmation && subscription) this.onConfirmed(subscription, id)

    let readable // stays undefined if pusher-js can't decrypt the event at once
    const capture = (_, decoded) => (readable = { data: decoded, row })
    subscription?.channel.bind_global(capture)
    try {
      deliver()
    } finally {
      subscription?.channel.unbind_global(capture)
      for (const view of this.views) view.onEvent({ channel: name, event, ...readable })
      if (changesStatus) this.report()
    }
  }

  /** A confirmation's id is where the subscription begins. Only a resumable client gets one. */
  onConfirmed(subscription, id) {
    const isResumed = id !== undefined && id === subscription.leftAt
    subscription.error = subscription.leftAt = undefined
    if (!isResumed) this.viewsOf(subscription.channel.name).forEach((view) => view.onMissed())
  }

  /** Corrects pusher-js, for which a refused channel stays pending, and one that was taken away stays subscribed. */
  onRefused(name, refusal) {
    const channel = this.pusher.channel(name)
    if (!channel) return
    channel.subscriptionPending = false
    if (refusal?.type === 'Removed') channel.subscribed = false
  }

  report() {
    const { state, connection } = this.pusher.connection
    const isConnected = state === 'connected' && Boolean(connection) && !this.isOffline
    for (const view of this.views) {
      const needed = namesOf(view).map((name) => this.subscriptions.get(name))
      const isSubscribed = isConnected && needed.every((each) => each?.channel.subscribed)
      view.onSubscription(isSubscribed, needed.find((each) => each?.error)?.error ?? this.error)
    }
  }
}

function namesOf(view) {
  return [...new Set([RESET_CHANNEL, view.channel])]
}
