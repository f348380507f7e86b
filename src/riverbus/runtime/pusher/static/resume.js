/**
 * Resume for pusher-js: a page that was cut off gets what it missed, in order, each event once.
 *
 *     import { resumable } from './resume.js'
 *     const pusher = resumable(new Pusher('KEY', { wsHost, wsPort, … }))
 *     resumable(Echo.connector.pusher)                       // with Laravel Echo, before the first channel
 *
 * It remembers the id of each channel's newest event, and says it when pusher-js subscribes again, at whichever node.
 * Events that a channel does not keep any more are reported: `channel.bind('pusher:gap', ({ after, until }) => …)`.
 * Client events are not kept at all. Works with pusher-js 4.4 and later, over WebSocket.
 *
 * @param pusher a `Pusher` that was made just now: call this before the first channel is confirmed
 * @returns the same object
 */
export function resumable(pusher) {
  const last = new WeakMap() // a channel of pusher-js -> the id of its newest event
  const users = {} // by name: pusher-js makes the channel of a user's events anew for each connection
  const sockets = [] // this page's socket ids: what was not for one of them is not for the next one either
  const { connection } = pusher
  const send = pusher.send_event

  const known = (name) => pusher.channel(name) || (/^#/.test(name) && (users[name] = users[name] || {}))

  pusher.send_event = function (event, data, channel) {
    if (event === 'pusher:subscribe') {
      data = { ...data, since: last.get(known(data.channel)) || 'now', was: sockets.slice(-8) }
    }
    return send.call(this, event, data, channel)
  }

  const listen = () => {
    const current = connection.connection
    const { socket } = current.transport
    const receive = socket.onmessage
    sockets.push(connection.socket_id)
    socket.onmessage = (message) => {
      const { id, channel } = JSON.parse(message.data) // pusher-js itself drops the id
      const subscribed = id && connection.connection === current && known(channel)
      if (subscribed) last.set(subscribed, id)
      receive.call(socket, message)
    }
  }
  connection.bind('connected', listen)
  if (connection.state === 'connected') listen()

  // After a node that refuses it, pusher-js waits for 15 s. Before 8.2, it gives up when it has lost two connections.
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
  return pusher
}
