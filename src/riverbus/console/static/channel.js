// One channel: its history, whoever listens to it, and the rule that it follows. A message can be published by hand.

import { post } from './api.js'
import { bars } from './charts.js'
import { h } from './dom.js'
import { after, bytes, count, duration, isTime, many, rate, time, timeOrId } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link, say } from './page.js'
import { readable } from './text.js'

const SLOTS = 120
const PAGE = 50
const SUBSCRIBERS_SHOWN = 50
const ID = /^\d{12,}-\d+$/
const NO_LIMIT = 2 ** 60

export function channel(page) {
  const channelName = page.given.channel ?? ''
  const view = { nodes: {}, silent: {}, outdated: null, history: {}, messages: [], next: null, times: null, isLive: !page.given.before, text: page.given.text ?? '', typed: page.given.text ?? '', skipped: 0, added: null, searched: '', newest: null }
  let typing
  let unanswered = null // the last read, until it has succeeded: { before, isMore, hasFailed }

  /** Read the newest messages, or those before an id. */
  async function read(before = null, isMore = false) {
    const asked = { channel: channelName, limit: PAGE, slots: isMore ? 0 : SLOTS, ...(view.text && { text: view.text }), ...(before && { before }) }
    if (isMore) view.isLive = false // new messages would push out what is being read
    const request = { before, isMore, hasFailed: false }
    unanswered = request
    const answer = await page.ask('api/history', asked).catch((error) => {
      request.hasFailed = true
      throw error
    })
    if (request !== unanswered) return // answers may overtake each other: only that of the last read is shown
    unanswered = null
    view.messages = isMore ? [...view.messages, ...answer.messages] : answer.messages
    Object.assign(view, { history: answer, next: answer.next, added: answer.added, times: isMore ? view.times : answer.times, searched: asked.text ?? '', newest: answer.newest })
    draw()
  }

  /** Adds the messages or matches that have arrived since the last read. If they exceed a page, only the newest are shown. */
  async function follow() {
    if (unanswered?.hasFailed) return read(unanswered.before, unanswered.isMore)
    if (!view.isLive || unanswered) return
    const { history: basis, searched: text, newest } = view
    const answer = await page.ask('api/history', { channel: channelName, limit: PAGE, slots: SLOTS, ...(text && { text }), ...(newest && { after: newest }) })
    if (!view.isLive || unanswered || basis !== view.history) return
    const more = answer.added - view.added
    if (more < 0) return read() // the stream was deleted
    const messages = answer.next ? answer.messages : [...answer.messages, ...view.messages]
    view.skipped = answer.next && !text ? Math.max(1, more - answer.messages.length) : 0 // an erased one was not passed over
    view.messages = messages.slice(0, 2 * PAGE)
    view.next = answer.next ?? (messages.length > view.messages.length ? view.messages.at(-1).id : view.next)
    Object.assign(view, { history: answer, added: answer.added, times: answer.times, newest: answer.newest ?? newest })
    draw()
  }

  function jump(before) {
    view.isLive = before === null
    page.remember({ channel: channelName, ...(before && { before }), ...(view.text && { text: view.text }) })
    page.attempt(() => read(before))
  }

  function hold() {
    if (!view.isLive) return jump(null)
    view.isLive = false
    return draw()
  }

  /** A text that messages must have, or the id of the message to begin with. */
  function search(typed) {
    const isId = ID.test(typed)
    view.typed = typed
    view.text = isId ? '' : typed
    clearTimeout(typing)
    typing = setTimeout(() => jump(isId ? after(typed) : view.isLive ? null : page.given.before ?? null), 300)
  }

  async function publish(event) {
    event.preventDefault()
    const { text } = event.target.elements
    const done = await page.attempt(() => post('api/publish', { channel: channelName, text: text.value }))
    if (!done) return
    say(done.id === '0-0' ? 'Published. Messages on this channel are not retained and have no IDs.' : `Published with ID ${done.id}.`)
    text.value = ''
    view.text = view.typed = ''
    jump(null)
  }

  function draw() {
    const reports = Object.values(view.nodes)
    const one = reports.reduce((best, node) => (node.added >= (best?.added ?? 0) ? node : best), null)
    page.draw(
      h('p', { class: 'path' }, h('a', { href: link('channels') }, 'Channels')),
      h('h1', { class: 'name' }, name(channelName)),
      one && h('p', { class: 'soft' }, facts(one, reports, view)),
      h('div', { class: 'sides' },
        h('section', { class: 'history' },
          h('div', { class: 'head' }, h('h2', {}, 'History'),
            h('input', { type: 'search', placeholder: 'Text, ID, or $.user.id = 7', 'aria-label': 'Filter messages by text or JSON value, or jump to a message ID', value: view.typed, spellcheck: false,
              oninput: (event) => search(event.target.value) }),
            h('button', { type: 'button', class: 'plain', 'aria-pressed': String(view.isLive), onclick: hold },
              view.isLive ? 'Pause' : 'Follow')),
          view.times && isTime(view.times.first_ms) && isTime(view.times.last_ms) && scrubber(view.times, jump),
          view.skipped > 0 && h('p', { class: 'soft' }, `Messages arrive too quickly to show them all: ${count(view.skipped)} were skipped.`),
          h('div', { class: 'rows messages' }, view.messages.map((message) => line(channelName, message))),
          !view.messages.length && h('p', { class: 'soft' }, unanswered ? view.text && 'Searching …' : absent(view.history, view.text ? view.next ? 'None of the messages searched so far matches.' : 'No message matches.' : view.isLive ? 'The channel has no retained messages.' : 'There are no earlier messages.')),
          view.next && h('button', { type: 'button', class: 'plain', onclick: () => page.attempt(() => read(view.next, true)) }, view.text ? 'Search further back' : 'Older messages')),
        h('aside', {},
          h('form', { class: 'publish', onsubmit: publish },
            h('label', {}, h('h2', {}, 'Publish'), h('textarea', { name: 'text', rows: 3, required: true, placeholder: 'A message', spellcheck: false,
              onkeydown: (event) => { if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) event.target.form.requestSubmit() } })),
            h('button', {}, 'Publish')),
          listeners(view.nodes),
          one && one.groups.length > 0 && [h('h2', {}, 'Groups'), h('ul', { class: 'plainly' }, one.groups.map((group) =>
            h('li', {}, h('a', { href: link('groups', { stream: channelName, group: group.name }) }, name(group.name)), ` ${many(group.pending, 'entry', 'entries')} pending`)))],
          one && rule(one))))
  }

  page.attempt(() => read(page.given.before ?? null)).then(() => page.every(1000, follow))
  draw()
  page.every(2000, async () => {
    const { nodes, silent, outdated } = await page.ask('api/channel', { channel: channelName })
    Object.assign(view, { nodes, silent, outdated })
    const gone = Math.max(...Object.values(view.nodes).map((node) => node.added - node.messages)) // erased, or too old
    if (gone !== view.gone && view.isLive && !view.text) await read()
    else draw()
    view.gone = gone // only now, so that a read that was refused is made again
  })
}

function facts(one, reports, { silent, outdated }) {
  const listening = reports.reduce((sum, node) => sum + node.listeners, 0)
  return [
    one.messages ? `Retains ${many(one.messages, 'message')} (${bytes(one.bytes)}), and receives ${rate(one.rate)} per second. ` : outdated ? 'The number of messages is unknown. ' : 'No messages are retained. ',
    listening ? `${many(listening, 'subscription')} on ${many(reports.filter((node) => node.listeners).length, 'node')}.`
      : Object.keys(silent).length ? 'The number of subscribers is unknown.' : 'No subscribers.',
  ]
}

/** When the messages came. A click goes to that time, and so do the arrow keys and Enter. */
function scrubber({ first_ms: first, last_ms: last, counts }, jump) {
  const slot = (last - first) / counts.length
  const move = (event) => {
    const slots = [...event.currentTarget.querySelectorAll('.slot')]
    const at = slots.indexOf(document.activeElement)
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key]
    if (step) slots[at < 0 ? slots.length - 1 : at + step]?.focus()
  }
  return h('div', { class: 'scrubber', tabindex: 0, role: 'group', 'aria-label': 'Messages over time. Use the arrow keys to select a time.', onkeydown: move },
    bars(counts.map((value, at) => ({
      value,
      label: `${time(first + at * slot, false)}: ${many(value, 'message')}`,
      onclick: () => jump(at === counts.length - 1 ? null : `${Math.ceil(first + (at + 1) * slot)}-0`),
    }))),
    h('div', { class: 'caption' }, h('span', {}, time(first, false)), h('span', {}, time(last, false))))
}

function line(channelName, message) {
  return h('a', { class: 'row', key: message.id, href: link('message', { channel: channelName, id: message.id }) },
    h('time', {}, timeOrId(message.id)),
    h('span', { class: 'text' }, message.fields
      ? message.fields.map(([field, value]) => [h('b', {}, name(field)), ` ${readable(value)} `])
      : readable(message.text) || h('em', {}, 'empty')),
    h('span', { class: 'minor' }, bytes(message.bytes)))
}

function listeners(nodes) {
  const found = Object.entries(nodes).flatMap(([node, report]) => report.subscribers.map((each) => ({ ...each, node })))
  const all = Object.values(nodes).reduce((sum, report) => sum + report.listeners, 0)
  const shown = found.slice(0, SUBSCRIBERS_SHOWN)
  return found.length > 0 && [h('h2', {}, 'Subscribers'), shown.length < all && h('p', { class: 'soft' }, `Showing ${count(shown.length)} of ${count(all)}.`), h('ul', { class: 'plainly' }, shown.map((each) =>
    h('li', { key: `${each.node} ${each.id} ${each.pattern}` },
      h('a', { href: link('clients', { match: each.address }) }, name(each.name || each.address)),
      h('span', { class: 'soft' }, ` node ${each.node}`, each.gateway && [', ', name(each.gateway)], each.pattern && [', pattern ', h('code', {}, name(each.pattern))]),
      each.is_behind && h('b', { class: 'bad' }, ' behind'))))]
}

function rule({ is_on_disk: isOnDisk, is_stream: isStream, rule: { match, count: most, age_ms: age, bytes: size, durability } }) {
  const safe = { quorum: 'persisted on a quorum', memory: 'in the memory of a quorum' }[durability]
  const limits = [most < NO_LIMIT && `the newest ${count(most)} messages`, age < NO_LIMIT && `from the last ${duration(age)}`, size < NO_LIMIT && `up to ${bytes(size)}`]
  return [h('h2', {}, 'Rule'), h('p', { class: 'soft' }, 'The rule for ', h('code', {}, name(match)), ' applies. ',
    isStream ? 'This is a stream, so its messages are retained until a client trims or deletes them, or until BUS.ACK removes them.'
      : durability === 'none' ? 'Messages are not retained.' : `A message is acknowledged once it is ${safe}. The channel retains ${limits.filter(Boolean).join(', ') || 'all messages'}.`,
    isOnDisk && ' The history is stored on disk.')]
}
