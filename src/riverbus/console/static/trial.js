// `riverbus dev` only: a stream of numbered messages, to watch while nodes are taken away. Each is sent until a node says
// that it is safe, and searched for in the channel's history: so the console knows whether one was lost or came twice.

import { Refused, ask, post } from './api.js'
import { bars } from './charts.js'
import { h } from './dom.js'
import { count, duration } from './figures.js'
import { link, say } from './page.js'

const CHANNEL = 'trial'
const EVERY_MS = 125
const SHOWN = 160
const SLOW_MS = 100
const LOST_MS = 5000 // a message is lost if the history, read so long after its acknowledgement, lacks it

const run = Math.random().toString(36).slice(2, 10)
const newest = [] // { began, took }: `took` is null until it is safe
const found = new Map() // by number: its id
const missing = new Map() // numbers that are safe and not found yet, and since when
const twice = new Set() // numbers that have a second id
let sent = 0
let refused = 0
let longest = 0
let last = null // the id up to which the history was read
let readAt = 0 // when the last complete read of the history began
let sending = null // timers: they go on when another view is opened
let polling = null

const lost = () => [...missing.values()].filter((since) => readAt - since > LOST_MS).length
const unchecked = () => sent - refused - found.size - lost()

async function send() {
  const number = sent++
  const message = { began: performance.now(), took: null }
  newest.push(message)
  if (newest.length > SHOWN) newest.shift()
  while (message.took === null) {
    try {
      await post('api/publish', { channel: CHANNEL, text: `${run} ${number}`, key: `${run}-${number}` })
      message.took = performance.now() - message.began
      longest = Math.max(longest, message.took)
      if (!found.has(number)) missing.set(number, performance.now())
    } catch (error) {
      if (!(error instanceof Refused) || (error.status >= 400 && error.status < 500)) {
        refused++
        stop()
        say(error.message)
        return
      }
      await new Promise((resolve) => setTimeout(resolve, 50))
    }
  }
}

/** Slow answers overlap, so a message may be read again. It has come twice only if it has another id. */
async function poll() {
  if (!sending && unchecked() <= 0) return
  const began = performance.now()
  /** @type {Record<string, string | number>} */
  const asked = { channel: CHANNEL, text: run, limit: 200, ...(last && { after: last }) }
  const messages = []
  do {
    const page = await ask('api/history', asked).catch(() => null)
    if (!page) return
    messages.push(...page.messages)
    asked.before = page.next
  } while (asked.before)
  for (const { id, text } of messages.reverse()) {
    const number = Number(text.split(' ')[1])
    if ((found.get(number) ?? id) !== id) twice.add(number)
    found.set(number, id)
    missing.delete(number)
    last = id
  }
  readAt = Math.max(readAt, began)
}

function stop() {
  clearInterval(sending)
  sending = null
}

function start() {
  sending = setInterval(send, EVERY_MS)
  polling ??= setInterval(poll, 1000)
}

function bar({ began, took }) {
  const waited = took ?? performance.now() - began
  return { value: Math.log10(1 + waited), kind: took === null ? 'waits' : waited > SLOW_MS ? 'slow' : '', label: took === null ? 'in flight' : duration(took) }
}

/** Only messages that were searched for in the history are counted. The newest ones are named apart. */
const result = () => h('p', {},
  h('b', {}, count(found.size)), ' of ', h('b', {}, count(found.size + lost())), ' messages are in the history of ',
  h('a', { href: link('channel', { channel: CHANNEL }) }, CHANNEL), ': ',
  h('b', { class: lost() || twice.size ? 'bad' : 'good' }, lost() ? `${lost()} lost` : 'none lost', twice.size ? `, ${twice.size} duplicated` : ''),
  `. The highest latency was ${duration(longest)}. `,
  h('span', { class: 'unchecked' }, unchecked() > 0 ? `Checking the next ${count(unchecked())} …` : ''))

/** `redraw` shows a change at once. */
export const trial = (redraw) => h('section', { class: 'trial' },
  h('div', { class: 'head' }, h('h2', {}, 'Test a node failure'),
    h('button', { type: 'button', class: sending ? 'plain' : '', onclick: () => { if (sending) stop(); else start(); redraw() } }, sending ? 'Stop' : 'Send messages')),
  sent
    ? [bars([...Array(SHOWN - newest.length).fill({ value: 0 }), ...newest.map(bar)], 3.5, 'trip'),
      h('div', { class: 'caption' }, `Each bar is the latency of one message, on a log scale. Orange bars took more than ${duration(SLOW_MS)}.`),
      result()]
    : h('p', {}, 'Send eight messages per second, then kill a node below. Each message appears as a bar whose height shows its latency.'))
