/**
 * Additions to pusher-js and Laravel Echo: resuming, history at the first subscription, and tokens.
 *
 *     import { resumable, withHistory, withToken } from 'riverbus'
 *     const pusher = resumable(new Pusher('KEY', { wsHost, wsPort, … }))       // or resumable(Echo.connector.pusher)
 *     withToken(pusher, () => fetch('/token').then((answer) => answer.text()))
 *     withHistory(pusher.subscribe('chat'), { last: 50 }).bind('say', …)
 *
 * Nodes serve this file as /resume.js, and projects copy it from there. So it must not import another.
 */

const GAP = 'pusher:gap'
const ENCRYPTED = 'private-encrypted-'
const UNDECRYPTABLE = 'undecryptable' // the reason of a gap that this file reports itself
const HISTORY_EVENTS_MAX = 1000 // as in core/pusher/subscribing.py
const FETCH_MS_MAX = 15000 // a backend that never answers must not stop all later attempts
const PAUSE_MS_MAX = 30000 // between requests to the backend, while it fails or its tokens are refused
const TOKEN_LIFE_MS_MAX = 86400000 // a longer one is renewed sooner, or its timer could overflow
const QUOTED_LENGTH_MAX = 80
export const QUIET_MS = 2500 // a node that was asked for keepalives sends one every 2 s (WEB_KEEPALIVE_S in limits.py)
const PATIENCE_MS_MIN = 1500
const PATIENCE_MS_MAX = 120000
const PATIENCE_HALF_LIFE_MS = 30000
const TIMER_LATE_MS = 50
const ANSWER_MS_MIN = 1000
const ANSWER_MS_MAX = 16000
const QUICK_ATTEMPTS = 3 // after a silence, because a balancer may choose the silent node again
const QUEUE_MS = 10500 // for an attempt that may be waiting behind a crowd, at a proxy or a busy node
const REDIRECT_PAUSE_MS = 100 // if a node asks for an immediate reconnect before it has accepted the connection
const REFUSED_GROWTH_MAX = 4 // of the pause after refusals, which usually end with the next election
export const SILENT = new Error('no response came in time: check the URL and the network')
const resuming = new WeakSet() // the objects that `resumable` was called with
const usingTokens = new WeakSet() // the same for `withToken`
const authorizing = new WeakSet() // the same for `keepAuthorizing`
const keptConnected = new WeakSet() // the same for `keepConnected`
const positions = new WeakMap() // a channel of pusher-js -> { start, isSent, key, id, isIssued }
const decrypters = new WeakMap() // by encrypted channel

function positionOf(channel) {
  if (!positions.has(channel)) positions.set(channel, { start: 'now', isSent: false, id: undefined, isIssued: false })
  return positions.get(channel)
}

/**
 * A page that was cut off gets what it missed, in order, each event once.
 *
 * It remembers the id of each channel's newest event, and says it when pusher-js subscribes again, at whichever node.
 * Events that a channel does not keep any more are reported: `channel.bind('pusher:gap', ({ after, until }) => …)`.
 * So are events of an encrypted channel that the page can't decrypt. If no handler receives it, the gap is thrown.
 * A node that has been silent for about 4 s is abandoned, and the client connects again.
 * The pauses before reconnects are randomized, so that the clients of a failed node do not return together.
 * An auth request that fails is repeated with growing pauses, unless the backend has refused it.
 * Client events are not kept at all. Works with pusher-js 4.4 and later, over WebSocket.
 *
 * @param pusher a `Pusher` that was made just now: call this before the first channel is confirmed
 * @returns the same object
 */
export function resumable(pusher) {
  if (resuming.has(pusher)) return pusher
  resuming.add(pusher)
  keepPositions(pusher)
  keepAllAuthorizing(pusher)
  keepConnected(pusher.connection)
  return pusher
}

/**
 * Begins a new subscription with the channel's history. It comes once and in order, before the live events.
 *
 * In a private channel, events from before the subscription need the app's `open_history` or a token's `rights.history`.
 *
 * @param channel what `pusher.subscribe` or Echo has just returned, or `pusher.user` before it is signed in
 * @param history `{ last: 50 }` for the newest events, or `{ since: id }` for all after that id
 * @returns the same channel
 */
export function withHistory(channel, history) {
  const own = channel?.subscription ?? channel // Echo wraps the channel of pusher-js
  if (!resuming.has(own?.pusher)) {
    throw new TypeError('withHistory must get a channel of a resumable Pusher: call resumable(pusher) first')
  }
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

/**
 * Authorizes private and presence channels, and `pusher.signin()`, by one token. Needs pusher-js 7.1 or later.
 *
 * The token is fetched when it is first needed, and again before it expires. After a refusal or a failed request, it
 * is fetched anew with growing pauses, and the channels subscribe again. Encrypted channels still ask the backend.
 *
 * @param pusher a `Pusher` that has no private channels yet
 * @param fetchToken asks the backend for a new token, and returns its text or a promise of that
 * @returns the same object
 */
export function withToken(pusher, fetchToken) {
  const { connection } = pusher
  if (typeof fetchToken !== 'function') {
    throw new TypeError(`fetchToken of withToken must be a function, got ${typeof fetchToken}`)
  }
  if (!pusher.config.channelAuthorizer) throw new TypeError('withToken needs pusher-js 7.1 or later')
  usingTokens.add(pusher)
  // An asker is a channel, or `pusher.user`.
  let unanswered = new WeakMap() // by asker: the token that it has sent
  const askedAfter = new WeakMap() // by asker: how many requests had begun when it first asked
  let inUse // the newest token that this connection has sent

  const tokens = new TokenSource(connection, fetchToken, (token) => {
    if (inUse && inUse.user !== token.user) connection.retryIn(0) // a connection has one user
    else if (inUse) pusher.send_event('riverbus:token', { token: (inUse = token).text })
  })

  const authorize = (asker, more, done) => {
    if (!askedAfter.has(asker)) askedAfter.set(asker, tokens.requests)
    tokens.get(asker, (error, token) => {
      if (token) unanswered.set(asker, (inUse = token))
      done(error, token && { auth: token.text, ...more(token.user) })
      if (error) askAgain(asker)
    })
  }

  const askAgain = (asker) => {
    if (asker === pusher.user) asker._signin()
    else if (asker !== pusher.channel(asker.name) || asker.subscriptionPending) return // a handler has seen to it
    else if (asker.subscriptionCancelled) pusher.unsubscribe(asker.name)
    else if (connection.state === 'connected') asker.subscribe()
  }

  // About rights, a token that was made after the page asked for the channel is the backend's last word.
  const onRefused = (asker, token, { status = 401, type, error, message, error_code }) => {
    asker.subscriptionPending = false // pusher-js would never subscribe or unsubscribe it again
    const lacksRight = type === 'Removed' || error_code === 'token_lacks_channel'
    const mayHelp = lacksRight ? token.number <= askedAfter.get(asker) : status === 401
    if (mayHelp) tokens.discard(token, { status, reason: error ?? message })
    else askedAfter.delete(asker)
    if (mayHelp || asker.subscriptionCancelled) askAgain(asker)
  }

  onEachConfig(pusher, (config) => {
    tokens.forget() // another app has another secret
    const askBackend = config.channelAuthorizer
    config.channelAuthorizer = (asked, done) => {
      const name = asked.channelName
      if (name.startsWith(ENCRYPTED)) return askBackend(asked, done)
      // pusher-js reads its own id from `channel_data`. Nodes take the member from the token.
      const member = (user_id) => name.startsWith('presence-') && { channel_data: JSON.stringify({ user_id }) }
      authorize(pusher.channel(name), member, done)
    }
    config.userAuthenticator = (_, done) => authorize(pusher.user, (id) => ({ user_data: JSON.stringify({ id }) }), done)
  })

  connection.bind('message', ({ event, channel, data }) => {
    const asker = channel ? pusher.channel(channel) : pusher.user
    const token = unanswered.get(asker)
    const code = event === 'pusher:error' && data.code
    if (token && (event === 'pusher:subscription_error' || code === 4009)) {
      unanswered.delete(asker)
      onRefused(asker, token, data)
    } else if (token && (event === 'pusher_internal:subscription_succeeded' || event === 'pusher:signin_success')) {
      unanswered.delete(asker)
      tokens.pauseMs = 0
    } else if (code && isAboutToken(data)) {
      tokens.discard(inUse, { status: 401, reason: data.message }) // as a renewal, or it has expired, or is revoked
    }
  })
  connection.bind('state_change', ({ previous }) => {
    if (previous !== 'connected') return
    inUse = undefined
    unanswered = new WeakMap()
  })
  return pusher
}

/** Returns whether a `pusher:error` refuses the connection's token. */
function isAboutToken({ error_code = '' }) {
  return /^(token|provider)_/.test(error_code) && error_code !== 'provider_changed'
}

/** Holds one token, and decides when to fetch the next. It asks the backend only while there is a connection. */
class TokenSource {
  constructor(connection, fetchToken, onToken) {
    this.connection = connection
    this.fetchToken = fetchToken
    this.onToken = onToken
    this.waiting = new Map()
    this.requests = 0
    this.pauseMs = 0
    connection.bind('state_change', ({ previous, current }) => {
      if (previous === 'connected') {
        this.waiting.clear() // pusher-js asks again for the next connection
        this.cancelPlan()
      }
      if (current === 'disconnected') this.forget() // the next user may be another
      if (current === 'connected' && this.token) this.planRenewal(this.token)
    })
  }

  forget() {
    this.token = this.request = undefined
  }

  /** Calls `done(error, token)`, at once if there is a token. */
  get(asker, done) {
    if (this.token && Date.now() < this.token.expiresAt) return done(null, this.token)
    this.waiting.set(asker, done)
    if (this.token) this.discard(this.token)
    else if (!this.timer) this.planAttempt()
  }

  /** All refusals of one token cost one request. */
  discard(token, refusal) {
    if (!token || token !== this.token) return
    this.token = undefined
    this.refusal = refusal
    this.planAttempt()
  }

  planAttempt() {
    if (this.request) return
    this.plan(randomized(this.pauseMs), Math.min(2 * this.pauseMs || 1000, PAUSE_MS_MAX))
  }

  planRenewal(token) {
    this.plan(token.renewAt - Date.now(), 1000)
  }

  cancelPlan() {
    clearTimeout(this.timer)
    this.timer = undefined
  }

  /** `pauseMs` goes before the attempt after this one. */
  plan(delayMs, pauseMs) {
    this.cancelPlan()
    if (this.connection.state !== 'connected') return
    this.timer = setTimeout(() => {
      Object.assign(this, { timer: undefined, pauseMs })
      if (!this.request) this.fetch()
    }, delayMs)
  }

  async fetch() {
    const number = (this.request = ++this.requests)
    /** @type {Error | null} */
    let error = null
    let token
    const { fetchToken, refusal } = this
    const ask = refusal && fetchToken.length ? () => fetchToken(refusal) : fetchToken // as `askForToken` in retries.js
    try {
      const problem = `no token came within ${FETCH_MS_MAX / 1000} s: check the route that fetchToken asks`
      token = { ...readToken(await within(FETCH_MS_MAX, ask, problem), this.token), number }
    } catch (reason) {
      error = reason instanceof Error ? reason : new Error(String(reason))
    }
    if (this.request !== number) return
    this.request = undefined
    if (token) {
      this.token = token
      this.refusal = undefined
      this.planRenewal(token)
      this.onToken(token)
    } else if (this.token) {
      this.planAttempt()
    }
    const waiting = [...this.waiting.values()]
    this.waiting.clear()
    for (const done of waiting) done(error, token)
  }
}

/** Returns a promise of the result of `ask`, which rejects with the message `problem` if that takes too long. */
export function within(ms, ask, problem) {
  let timer
  return new Promise((resolve, reject) => {
    timer = setTimeout(() => reject(new Error(problem)), ms)
    Promise.resolve(ask()).then(resolve, reject)
  }).finally(() => clearTimeout(timer))
}

/** Returns a token's text, user and times. `previous` is the token that it renews, and may have the same text. */
function readToken(text, previous) {
  let claims
  try {
    const bytes = atob(text.split('.')[1].replace(/-/g, '+').replace(/_/g, '/'))
    const escaped = bytes.replace(/[%\x80-\xff]/g, (byte) => `%${byte.charCodeAt(0).toString(16)}`)
    claims = JSON.parse(decodeURIComponent(escaped)) // React Native has no TextDecoder
  } catch {} // the parser's error could quote the token
  const lifeMs = 1000 * (claims?.exp - claims?.iat)
  if (!(lifeMs > 0)) {
    const got = typeof text === 'string' ? `another string of ${text.length} characters` : typeof text
    throw new TypeError(`fetchToken must return the text of a JWT that has iat and exp, got ${got}`)
  }
  const now = Date.now()
  const isRepeated = text.trim() === previous?.text
  const expiresAt = isRepeated ? previous.expiresAt : now + lifeMs // at the latest, whatever the clock's error
  const leftMs = Math.min(1000 * claims.exp, expiresAt) - now
  // A first or repeated token may come from a cache, and be about to expire. One that has just replaced another is new,
  // and if it seems old, the browser's clock is fast. For one that seems to have expired, the pauses grow.
  const isNew = previous !== undefined && !isRepeated
  const leftMsMin = isNew ? lifeMs / 4 : Math.min(-leftMs, lifeMs / 4)
  const renewInMs = 0.75 * Math.min(Math.max(leftMs, leftMsMin), TOKEN_LIFE_MS_MAX)
  const user = claims.sub == null ? undefined : String(claims.sub)
  return { text: text.trim(), user, expiresAt, renewAt: now + Math.max(renewInMs, 1000) }
}

/** The `since` of `pusher:subscribe`. A node could not say which channel has a malformed one, so it is checked here. */
function startOf(history) {
  const { last, since } = history ?? {}
  if ((last === undefined) === (since === undefined)) {
    throw new TypeError(`history must be either { last: N } or { since: id }, got ${last === undefined ? 'neither' : 'both'}`)
  }
  if (since === undefined) {
    if (Number.isInteger(last) && last >= 0 && last <= HISTORY_EVENTS_MAX) return last ? `-${last}` : 'now'
    throw new RangeError(`last must be a whole number from 0 to ${HISTORY_EVENTS_MAX}, got ${quoted(last)}`)
  }
  // The id of a private channel ends with the server's signature.
  const id = typeof since === 'string' && /^(\d{1,20}(?:-\d{1,20})?)(?:\.\w{1,20}){0,2}$/.exec(since)?.[1]
  if (id && id.split('-').every((part) => part.padStart(20, '0') <= '18446744073709551615')) return since
  throw new TypeError(`since must be an event's id, such as "1700000000000-0", got ${quoted(since)}`)
}

/** Returns a number or the start of a string as it is written, and the type of anything else. */
function quoted(value) {
  if (typeof value === 'string') return JSON.stringify(value.slice(0, QUOTED_LENGTH_MAX))
  return typeof value === 'number' || value === null ? String(value) : typeof value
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
        if (data.channel !== user) Object.assign(positionOf(pusher.user), { id: undefined, isIssued: false })
        user = data.channel
      }
      const position = positionOf(find(data.channel) || {})
      // After `switchCluster` to another app, the channel is another channel with the same name.
      if (position.isSent && position.key !== pusher.key) Object.assign(position, { start: 'now', id: undefined, isIssued: false })
      Object.assign(position, { isSent: true, key: pusher.key })
      const resumed = { since: position.id ?? position.start, was: sockets.slice(-8) }
      // A node has checked the `since` of `withHistory` before its confirmation. A restarted one could not vouch for it.
      const isConfirmed = position.id !== undefined
      send.call(pusher, 'pusher:subscribe', { ...data, ...resumed, ...(isConfirmed && { issued: position.isIssued }) })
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

  onEachConnection(connection, () => sockets.push(connection.socket_id))
  interceptFrames(connection, (frame, deliver) => {
    const channel = frame.id && find(frame.channel)
    const isOwnGap = frame.event === GAP && frame.data.reason === UNDECRYPTABLE
    if (!channel) deliver()
    else if (frame.channel.startsWith(ENCRYPTED) && !isOwnGap) decrypterOf(channel).add(frame, deliver)
    else receiveFrame(channel, frame, deliver)
  })
}

/** Advances a channel's position to a frame, and delivers the frame. */
function receiveFrame(channel, { id, event, channel: name, data }, deliver) {
  // Before the confirmation, it was sent to an earlier subscription of this name. The history would repeat it.
  const isConfirmation = event === 'pusher_internal:subscription_succeeded'
  if (channel.subscribed === false && !isConfirmation) return
  const position = positionOf(channel)
  const wantedOldest = !position.isIssued && /^0+(-0+)?$/.test(position.start)
  position.id = id
  // A node checks an issued id against its history. A confirmation repeats `since`, which may be a made-up time.
  if (!isConfirmation || !/^\d/.test(position.start)) position.isIssued = true
  if (event !== GAP) return deliver()

  const { pusher } = channel
  const gap = typeof data === 'string' ? JSON.parse(data) : data
  const isHandled = [channel, pusher.global_emitter].some(handlesGaps)
  deliver()
  if (channel === pusher.user) channel.emit(GAP, gap) // pusher-js passes no `pusher:` event on to the user
  if (!isHandled && (gap.reason || !wantedOldest)) throwLater(gapError(name, gap))
}

/** Tells whether one of pusher-js' dispatchers has a handler that receives gaps. */
function handlesGaps(dispatcher) {
  return Boolean(dispatcher?.callbacks?.get(GAP)?.length || dispatcher?.global_callbacks?.some(acceptsGaps))
}

/**
 * Tells whether a handler of `bind_global` accepts gaps.
 *
 * Echo's `listenToAll` binds a wrapper that discards events with the prefix `pusher:`, and only the wrapper's source
 * shows that. React Native's engine hides all sources, so no such handler counts there.
 */
function acceptsGaps(handler) {
  const source = String(handler)
  return source.includes(GAP) || !/["'`]pusher:["'`]|\[bytecode\]/.test(source)
}

function gapError(channel, { after, until, reason }) {
  const cause = reason === UNDECRYPTABLE ? "can't be decrypted" : 'are lost'
  const error = new Error(
    reason === 'history_not_granted'
      ? `this client may not read earlier events of ${channel}: add it to the app's open_history or the token's rights.history`
      : `events of ${channel} after ${after} ${cause}: bind "${GAP}", and reload the state there`
  )
  return Object.assign(error, { name: 'HistoryLost', channel, after, until, reason })
}

/** Throws outside pusher-js, so that the error reaches the page's error reporting or ends a Node.js process. */
function throwLater(error) {
  setTimeout(() => {
    throw error
  }, 0)
}

function decrypterOf(channel) {
  if (!decrypters.get(channel)?.isCurrent) decrypters.set(channel, new Decrypter(channel))
  return decrypters.get(channel)
}

/**
 * Delivers the frames of an encrypted channel on one connection in order, and reports undecryptable events as a gap.
 *
 * If an event does not match the key, pusher-js asks the backend for a new key while later events overtake that event,
 * and drops the event if the new key fails too. Here, later frames wait for the key, for at most FETCH_MS_MAX. The
 * position stays before all waiting frames, so the next connection receives them again if this one is lost.
 */
class Decrypter {
  constructor(channel) {
    this.channel = channel
    this.connection = channel.pusher.connection.connection
    this.waiting = []
    this.isBusy = false
    this.keyRequests = 0
    this.lostUntil = undefined // the id of the last undecryptable event, until the gap is reported
  }

  get isCurrent() {
    const { name, pusher } = this.channel
    return pusher.connection.connection === this.connection && pusher.channel(name) === this.channel
  }

  add(frame, deliver) {
    this.waiting.push({ frame, deliver, keyRequests: this.keyRequests })
    if (!this.isBusy) this.drain()
  }

  /** Runs synchronously for as long as the key matches. */
  async drain() {
    this.isBusy = true
    while (this.waiting.length && this.isCurrent) {
      const { frame, deliver, keyRequests } = this.waiting.shift()
      let outcome = this.receive(frame, deliver)
      if (outcome.isDone) continue
      // A key that was requested after the event had arrived is as new as any key that could decrypt the event.
      const retry = keyRequests === this.keyRequests && outcome.retry
      if (retry) this.reportLost()
      await (retry && this.fetchKey()) // in any case, the gap must not be reported inside the event's delivery
      if (retry && this.isCurrent) outcome = this.receive(frame, () => retry(null))
      if (!outcome.isDone) this.lostUntil = frame.id
      if (!this.waiting.length) this.reportLost()
    }
    this.isBusy = false
  }

  /** Returns `isDone` unless pusher-js fails to decrypt the frame, and the callback with which it would try a new key. */
  receive(frame, deliver) {
    const { channel } = this
    const { authorize, emit } = channel
    /** @type {{ isDone: boolean, retry?: Function }} */
    const outcome = { isDone: false }
    const accept = (pass) => {
      Object.assign(channel, { authorize, emit })
      outcome.isDone = true
      this.reportLost()
      receiveFrame(channel, frame, pass)
    }
    channel.authorize = (_, retry) => (outcome.retry = retry)
    channel.emit = (...given) => accept(() => emit.apply(channel, given))
    try {
      if (!channel.subscribed || /^pusher(_internal)?:/.test(frame.event)) accept(deliver)
      else deliver()
    } catch (error) {
      throwLater(error) // a handler's error must not hold up the waiting frames
    } finally {
      Object.assign(channel, { authorize, emit })
    }
    return outcome
  }

  /** Lets pusher-js replace the channel's key. After a failure, the channel still has its old key. */
  fetchKey() {
    const { channel } = this
    this.keyRequests++
    const ask = () => new Promise((done) => channel.authorize(channel.pusher.connection.socket_id, done))
    return within(FETCH_MS_MAX, ask, 'no key came in time').catch(() => {})
  }

  /** Passes a gap through the socket, so that all who intercept frames see it as they see a node's gap. */
  reportLost() {
    const { channel, lostUntil: until } = this
    this.lostUntil = undefined
    if (!until || !this.isCurrent) return
    const data = { after: positionOf(channel).id, until, reason: UNDECRYPTABLE }
    const frame = { event: GAP, channel: channel.name, id: until, data }
    try {
      this.connection.transport.socket.onmessage({ data: JSON.stringify(frame) })
    } catch (error) {
      throwLater(error)
    }
  }
}

/** Gives each whole frame to `intercept`, with a function that delivers it to pusher-js, which drops unknown fields. */
export function interceptFrames(connection, intercept) {
  onEachConnection(connection, () => {
    const current = connection.connection
    const { socket } = current.transport
    const receive = socket.onmessage
    socket.onmessage = (message) => {
      const deliver = () => receive.call(socket, message)
      if (connection.connection === current) intercept(JSON.parse(message.data), deliver)
      else deliver()
    }
  })
}

/** Calls `begin` once for each connection, also if this is called from a handler of "connected". */
function onEachConnection(connection, begin) {
  let last
  const beginIfNew = () => {
    if (!connection.connection || connection.connection === last) return
    last = connection.connection
    begin()
  }
  connection.bind('connected', beginIfNew)
  beginIfNew()
}

/** Calls `change` with pusher-js' configuration, and again whenever `switchCluster` has replaced it. */
function onEachConfig(pusher, change) {
  const { switchCluster } = pusher
  change(pusher.config)
  if (!switchCluster) return // older versions of pusher-js lack it
  pusher.switchCluster = (options) => {
    switchCluster.call(pusher, options)
    change(pusher.config)
  }
}

/** Repeats the failed auth requests of all channels, and of the sign-in. pusher-js would wait for the next connection. */
function keepAllAuthorizing(pusher) {
  const { channels, connection, user } = pusher
  const { add } = channels
  channels.add = (...given) => keepAuthorizing(add.apply(channels, given))
  pusher.allChannels().forEach(keepAuthorizing)

  const requests = new AuthRequests(connection, () => !user.user_data, () => user._signin())
  onEachConfig(pusher, (config) => {
    const authenticate = config.userAuthenticator
    if (!authenticate || usingTokens.has(pusher)) return
    config.userAuthenticator = (asked, done) => requests.send((answer) => authenticate(asked, answer), done)
  })
}

/** Repeats the failed auth requests of one channel, and returns it. */
export function keepAuthorizing(channel) {
  const { authorize, name, pusher } = channel
  if (authorizing.has(channel) || !/^(private|presence)-/.test(name)) return channel
  authorizing.add(channel)
  const usesToken = () => usingTokens.has(pusher) && !name.startsWith(ENCRYPTED) // `withToken` repeats those
  const isNeeded = () => pusher.channel(name) === channel && !channel.subscribed && !usesToken()
  const requests = new AuthRequests(pusher.connection, isNeeded, () => {
    channel.subscriptionPending = false // older versions of pusher-js leave it set
    if (channel.subscriptionCancelled) pusher.unsubscribe(name)
    else channel.subscribe()
  })
  channel.authorize = (socketId, done) => {
    const ask = (answer) => authorize.call(channel, socketId, answer)
    return isNeeded() ? requests.send(ask, done) : ask(done)
  }
  if (channel.subscriptionPending) requests.repeatIn(FETCH_MS_MAX) // the answer to that request will not pass here
  return channel
}

/** The auth requests of one channel, or of the sign-in. Each is valid for one connection. */
class AuthRequests {
  constructor(connection, isNeeded, repeat) {
    this.connection = connection
    this.isNeeded = isNeeded
    this.repeat = repeat
    this.failures = 0
  }

  /** Calls `ask`, and passes its answer to `done`. A slow request is repeated, but its answer still counts. */
  send(ask, done) {
    const { socket_id: socketId } = this.connection
    this.repeatIn(FETCH_MS_MAX + retryPauseMs(this.failures))
    ask((error, data) => {
      if (this.connection.socket_id !== socketId || !this.isNeeded()) return
      clearTimeout(this.timer)
      if (!error) this.failures = 0
      else if (!isFinalRefusal(error, data)) this.repeatIn(retryPauseMs(this.failures))
      done(error, data)
    })
  }

  repeatIn(ms) {
    const current = this.connection.connection
    clearTimeout(this.timer)
    /** @type {any} */
    this.timer = setTimeout(() => {
      if (!current || this.connection.connection !== current || !this.isNeeded()) return
      this.failures++
      this.repeat()
    }, ms)
    this.timer.unref?.() // Node.js may exit once the connection is closed
  }
}

/** Tells whether the backend has said no. Before pusher-js 7, `error` is true, and `data` is the status or the cause. */
function isFinalRefusal(error, data) {
  const cause = error === true ? data : error
  const status = cause?.status ?? cause?.response?.status ?? cause
  return status >= 400 && status < 500 && status !== 408 && status !== 429
}

/** Returns the pause after a failure that so many others have preceded. It doubles from `firstMs` up to `maxMs`. */
export function retryPauseMs(failures, { firstMs = 1000, maxMs = PAUSE_MS_MAX, spread = 0.25 } = {}) {
  return randomized(Math.min(firstMs * 2 ** Math.min(failures, 30), maxMs), spread)
}

/** Varies a pause by up to `spread` of its length, so that clients that failed together do not retry together. */
export function randomized(ms, spread = 0.25) {
  return ms * (1 - spread + 2 * spread * Math.random())
}

/** Makes a connection of pusher-js leave a node that is silent or refuses it. Idempotent. */
export function keepConnected(connection) {
  if (keptConnected.has(connection)) return
  keptConnected.add(connection)
  const silence = new SilenceDetector()
  keepConnecting(connection, silence)
  leaveSilentNodes(connection, silence)
}

/**
 * Repeats connection attempts that fail or get no answer, after randomized and growing pauses.
 *
 * Left alone, pusher-js reconnects exactly 1 s after a close, so all clients of a failed node return together. After a
 * node that refuses it or is silent, it waits for 15 s. Before 8.2, it gives up when it has lost two connections.
 */
function keepConnecting(connection, silence) {
  const retryIn = connection.retryIn.bind(connection)
  let attemptMs = silence.answerMs
  let isQuick = false
  let attempts = 0 // since the last connection
  let beganAt
  let timer
  const pauseMs = (firstMs, maxMs) => retryPauseMs(Math.max(attempts - 1, 0), { firstMs, maxMs, spread: 0.5 })
  const restartIn = (ms) => {
    clearTimeout(timer)
    sockets.clear()
    connection.clearRetryTimer() // `retryIn` would forget it, and leave it running
    // In a browser, pusher-js would try the transport that worked last for only about 1 s, and then start over.
    if (connection.strategy?.transports) connection.strategy.transports = {}
    retryIn(ms)
  }
  const again = () => {
    connection.updateStrategy()
    restartIn(0)
  }
  const onUnanswered = () => {
    isQuick = silence.useQuickAttempt()
    if (!isQuick) attemptMs = Math.min(Math.max(2 * attemptMs, silence.hasHadQuickAttempts ? QUEUE_MS : 0), ANSWER_MS_MAX)
    again()
  }
  const awaitAnswer = () => {
    clearTimeout(timer)
    beganAt = Date.now()
    if (silence.mayBeQueued && !isQuick) attemptMs = Math.max(attemptMs, QUEUE_MS)
    timer = setTimeout(onUnanswered, jittered(attemptMs))
  }
  const sockets = watchSockets(connection, {
    onBegun: () => {
      attempts++
      awaitAnswer()
    },
    onFailed: () => {
      clearTimeout(timer)
      silence.onLost()
      timer = setTimeout(again, pauseMs(ANSWER_MS_MIN, ANSWER_MS_MAX))
    },
  })
  connection.retryIn = (askedMs) => {
    const firstMs = askedMs || (attempts ? REDIRECT_PAUSE_MS : 0)
    silence.onLost()
    restartIn(pauseMs(firstMs, REFUSED_GROWTH_MAX * firstMs))
  }
  const watch = () => {
    const { state } = connection
    if (state === 'connecting' || (state === 'unavailable' && !timer)) return awaitAnswer()
    if (state === 'unavailable') return // only a report to the page, after 10 s without a connection
    clearTimeout(timer)
    sockets.clear()
    if (state === 'connected') {
      if (beganAt !== undefined) silence.onAnswer(Math.min(Date.now() - beganAt, attemptMs))
      attemptMs = silence.answerMs
      attempts = 0
      isQuick = false
      connection.clearRetryTimer() // one that `again` has just set would close this connection
    } else if (state === 'failed') {
      again()
    }
  }
  connection.bind('state_change', watch)
  watch()
}

/**
 * Reports when a connection attempt opens its first socket, and when its last socket closes without a connection.
 *
 * pusher-js reports these only to its diagnostic timeline. Returns the attempt's sockets; clear the set to ignore them.
 */
function watchSockets({ timeline }, { onBegun, onFailed }) {
  const sockets = new Set()
  const info = timeline.info.bind(timeline)
  timeline.info = (entry) => {
    info(entry)
    const { cid, state } = entry
    if (cid && state === 'connecting' && sockets.add(cid).size === 1) onBegun()
    if (state === 'closed' && sockets.delete(cid) && !sockets.size) onFailed()
  }
  return sockets
}

/**
 * Replaces a connection on which nothing arrives. pusher-js would need 60 s.
 *
 * A quiet connection sends a ping that asks for keepalives. The node then sends a pong every 2 s, which costs it less
 * than answering pings. A node before 0.9 ignores the request, so it is pinged whenever the connection is quiet.
 */
function leaveSilentNodes(connection, silence) {
  let frame
  const onQuiet = () => connection.send_event('pusher:ping', { keepalive: true })
  const onSilent = () => {
    if (!connection.connection) return // it was closed, and pusher-js is about to reconnect
    const socket = connection.connection.transport?.socket
    connection.updateStrategy()
    connection.disconnectInternally() // this starts the close handshake, but does not wait for it
    socket?._stream?.destroy?.() // in Node.js, the socket would wait 30 s for the node's close frame
    connection.connect()
  }
  interceptFrames(connection, ({ event }, deliver) => {
    frame?.onArrived()
    frame = silence.expect(onSilent, { onQuiet })
    if (event === 'pusher:pong') connection.resetActivityCheck() // `bind_global` must not receive every keepalive
    else deliver()
  })
  onEachConnection(connection, () => {
    frame?.cancel()
    frame = silence.expect(onSilent, { onQuiet })
  })
  connection.bind('state_change', ({ previous }) => previous === 'connected' && frame?.cancel())
}

/**
 * Decides when a node is silent. Every client of this package has one, which outlasts its connections.
 *
 * A connection is quiet when an expected frame is overdue, and silent when the patience has passed as well. A client
 * cannot tell a dead node from an overloaded one, or from a long message on a slow link. The patience therefore doubles
 * with each alarm, grows to twice any delay that ended in time, and shrinks again while frames arrive.
 */
export class SilenceDetector {
  constructor() {
    this.patienceMs = PATIENCE_MS_MIN
    this.answerMs = ANSWER_MS_MIN // enough for a healthy node to answer a new request over this link
    this.quickAttempts = 0
    this.hasHadQuickAttempts = false // since the last answer
    this.isAfterLoss = false // a connection was closed or refused since the last answer
    this.heardAt = undefined // of the last frame since the last alarm
  }

  /**
   * Waits for one frame. Calls `onSilent` unless `onArrived` or `cancel` of the result is called in time.
   *
   * @param {() => void} onSilent
   * @param {{ quietMs?: number, isAnswer?: boolean, onQuiet?: () => void }} options `quietMs` is when the frame is
   *   overdue. `isAnswer` is true for the start of a response that a healthy node sends at once.
   */
  expect(onSilent, { quietMs = QUIET_MS, isAnswer = false, onQuiet } = {}) {
    const { patienceMs } = this
    const overdueMs = isAnswer && this.mayBeQueued ? Math.max(quietMs, QUEUE_MS - patienceMs) : quietMs
    const isQuick = isAnswer && this.useQuickAttempt()
    const beganAt = Date.now()
    let quietAt
    let timer
    // A late timer shows that the page was suspended or busy, so frames may be waiting to be read. They get more time,
    // but only once, because all timers of a hidden tab are late while its frames arrive as usual.
    const awaitVerdict = (ms, mayExtend) => {
      const dueAt = Date.now() + ms
      timer = setTimeout(() => {
        const lateMs = Date.now() - dueAt
        if (mayExtend && lateMs > TIMER_LATE_MS) return awaitVerdict(Math.min(lateMs, ms), false)
        if (!isQuick) this.onAlarm(patienceMs)
        onSilent()
      }, ms)
    }
    const awaitPatiently = () => {
      quietAt = Date.now()
      awaitVerdict(jittered(patienceMs), true)
      onQuiet?.()
    }
    if (isQuick) awaitVerdict(jittered(this.answerMs), true)
    else timer = setTimeout(awaitPatiently, overdueMs)
    return {
      cancel: () => clearTimeout(timer),
      onArrived: () => {
        clearTimeout(timer)
        const now = Date.now()
        // The times are capped because the page may have been suspended.
        this.onFrame(Math.min(now - (quietAt ?? now), patienceMs), quietMs)
        if (isAnswer) this.onAnswer(Math.min(now - beganAt, quietMs + patienceMs))
      },
    }
  }

  /** Returns the promise's result, or rejects with SILENT. The options are those of `expect`. */
  watch(promise, options) {
    return new Promise((resolve, reject) => {
      const frame = this.expect(() => reject(SILENT), options)
      promise.then(frame.onArrived, frame.cancel)
      promise.then(resolve, reject)
    })
  }

  /** Notes how long a handshake or a request has taken, which shows how slow the link or the node is. */
  onAnswer(tookMs) {
    this.answerMs = Math.min(Math.max(2 * tookMs, ANSWER_MS_MIN), ANSWER_MS_MAX)
    this.quickAttempts = 0
    this.hasHadQuickAttempts = this.isAfterLoss = false
    this.raisePatience(this.answerMs)
  }

  /** Notes that a connection was closed or refused. All other clients of that node are probably returning too. */
  onLost() {
    this.isAfterLoss = true
  }

  /**
   * Whether an unanswered attempt is probably waiting in a busy server's queue, where starting over would lose its place.
   * The quick attempts after a silence are the exception, because they may have reached the silent node again.
   */
  get mayBeQueued() {
    return !this.quickAttempts && this.isAfterLoss
  }

  /** Returns whether an attempt gets only `answerMs`, and counts it. */
  useQuickAttempt() {
    return this.quickAttempts > 0 && this.quickAttempts-- > 0
  }

  onFrame(delayMs, quietMs) {
    const now = Date.now()
    const healthyMs = Math.min(Math.max(now - (this.heardAt ?? now), 0), quietMs)
    this.heardAt = now
    this.patienceMs *= 0.5 ** (healthyMs / PATIENCE_HALF_LIFE_MS)
    this.raisePatience(Math.max(2 * delayMs, PATIENCE_MS_MIN))
  }

  onAlarm(patienceMs) {
    if (this.heardAt !== undefined && !this.hasHadQuickAttempts) {
      this.quickAttempts = QUICK_ATTEMPTS
      this.hasHadQuickAttempts = true
    }
    this.heardAt = undefined
    this.raisePatience(2 * patienceMs)
  }

  raisePatience(ms) {
    this.patienceMs = Math.min(Math.max(this.patienceMs, ms), PATIENCE_MS_MAX)
  }
}

/** Adds up to a third, so that the clients of one node do not all act at the same moment. */
function jittered(ms) {
  return ms * (1 + Math.random() / 3)
}
