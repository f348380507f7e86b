/**
 * Additions to pusher-js and Laravel Echo: resuming, and history at the first subscription.
 *
 *     import { resumable, withHistory } from './resume.js'
 *     const pusher = resumable(new Pusher('KEY', { wsHost, wsPort, … }))       // or resumable(Echo.connector.pusher)
 *     withHistory(pusher.subscribe('chat'), { last: 50 }).bind('say', …)
 */

const HISTORY_EVENTS_MAX = 1000 // as in core/pusher/subscribing.py
const resuming = new WeakSet() // the objects that `resumable` was called with
const positions = new WeakMap() // a channel of pusher-js -> { start, isSent, id }: what it asks for, and how far it is

function positionOf(channel) {
  if (!positions.has(channel)) positions.set(channel, { start: 'now', isSent: false, id: undefined })
  return positions.get(channel)
}

/**
 * A page that was cut off gets what it missed, in order, each event once.
 *
 * It remembers the id of each channel's newest event, and says it when pusher-js subscribes again, at whichever node.
 * Events that a channel does not keep any more are reported: `channel.bind('pusher:gap', ({ after, until }) => …)`.
 * Client events are not kept at all. Works with pusher-js 4.4 and later, over WebSocket.
 *
 * @param pusher a `Pusher` that was made just now: call this before the first channel is confirmed
 * @returns the same object
 */
export function resumable(pusher) {
  if (resuming.has(pusher)) return pusher
  resuming.add(pusher)
  keepPositions(pusher)
  keepConnecting(pusher.connection)
  return pusher
}

/**
 * Begins a new subscription with the channel's history. It comes once and in order, before the live events.
 *
 * @param channel what `pusher.subscribe` or Echo has just returned, or `pusher.user` before it is signed in
 * @param history `{ last: 50 }` for the newest events, or `{ since: id }` for all after that id
 * @returns the same channel
 */
export function withHistory(channel, history) {
  const own = channel?.subscription ?? channel // Echo wraps the channel of pusher-js
  if (!resuming.has(own?.pusher)) throw new TypeError('withHistory needs a channel of a resumable(pusher)')
  const start = startOf(history)
  const position = positionOf(own)
  if (position.id !== undefined || (position.isSent && position.start !== start)) {
    throw new Error(`${own.name ?? 'the user'} is subscribed already: call withHistory right after the first subscribe`)
  }
  position.start = start
  return channel
}

/** The id to give as `since` in order to go on from here. In a handler, that of its event. Undefined until subscribed. */
export function lastEventId(channel) {
  return positions.get(channel.subscription ?? channel)?.id
}

/** The `since` of `pusher:subscribe`. A node could not say which channel has a malformed one, so it is checked here. */
function startOf(history) {
  const { last, since } = history ?? {}
  if ((last === undefined) === (since === undefined)) throw new TypeError('history is either { last: N } or { since: id }')
  if (since === undefined) {
    if (Number.isInteger(last) && last >= 0 && last <= HISTORY_EVENTS_MAX) return last ? `-${last}` : 'now'
    throw new RangeError(`last is a whole number from 0 to ${HISTORY_EVENTS_MAX}, not ${JSON.stringify(last)}`)
  }
  const isId = typeof since === 'string' && /^\d{1,20}(-\d{1,20})?$/.test(since)
  if (isId && since.split('-').every((part) => part.padStart(20, '0') <= '18446744073709551615')) return since
  throw new TypeError(`since is an event's id, such as "1700000000000-0", not ${JSON.stringify(since)}`)
}

function keepPositions(pusher) {
  const { connection } = pusher
  const send = pusher.send_event
  const sockets = [] // this page's socket ids: what was not for one of them is not for the next one either
  const unsent = [] // subscriptions wait for a microtask, so that `withHistory` can follow `subscribe`
  let user // the name of the user's channel. pusher-js makes that anew for each connection, so `pusher.user` stands for it.

  const find = (name) => pusher.channel(name) || (name === user && pusher.user)

  const flush = () => {
    for (const data of unsent.splice(0)) {
      if (data.channel.startsWith('#') && pusher.user) {
        if (data.channel !== user) positionOf(pusher.user).id = undefined
        user = data.channel
      }
      const position = positionOf(find(data.channel) || {})
      position.isSent = true
      send.call(pusher, 'pusher:subscribe', { ...data, since: position.id ?? position.start, was: sockets.slice(-8) })
    }
  }

  pusher.send_event = function (event, data, channel) {
    if (event !== 'pusher:subscribe') {
      flush()
      return send.call(this, event, data, channel)
    }
    if (unsent.push(data) === 1) Promise.resolve().then(flush)
    return true
  }

  const listen = () => {
    const current = connection.connection
    const { socket } = current.transport
    const receive = socket.onmessage
    sockets.push(connection.socket_id)
    socket.onmessage = (message) => {
      const { id, event, channel: name } = JSON.parse(message.data) // pusher-js itself drops the id
      const channel = id && connection.connection === current && find(name)
      if (channel) {
        // Before the confirmation, it was sent to an earlier subscription of this name. The history would repeat it.
        if (channel.subscribed === false && event !== 'pusher_internal:subscription_succeeded') return
        positionOf(channel).id = id
      }
      receive.call(socket, message)
    }
  }
  connection.bind('connected', listen)
  if (connection.state === 'connected') listen()
}

/** After a node that refuses it, pusher-js waits for 15 s. Before 8.2, it gives up when it has lost two connections. */
function keepConnecting(connection) {
  let pause = 1000
  let timer
  const again = () => {
    connection.updateStrategy()
    connection.retryIn(0)
    pause = Math.min(2 * pause, 16000)
    timer = setTimeout(again, pause * (0.75 + Math.random() / 2))
  }
  const watch = () => {
    clearTimeout(timer)
    const { state } = connection
    if (state === 'connected') pause = 1000
    else if (state === 'failed') again()
    else if (state === 'connecting' || state === 'unavailable') timer = setTimeout(again, pause)
  }
  connection.bind('state_change', watch)
  watch()
}
