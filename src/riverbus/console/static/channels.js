// Finds channels. The node searches all of them, so it is asked only when somebody has stopped typing.

import { namePattern } from './api.js'
import { h } from './dom.js'
import { ago, bytes, count, isTime, many, rate } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link } from './page.js'

const ORDERS = { latest: 'newest message first', messages: 'most messages first', bytes: 'largest first', name: 'by name' }
const TYPING_MS = 250

export function channels(page) {
  let { match = '', order = 'latest' } = page.given
  let found = null
  let typing

  const poll = async () => {
    const asked = { match, order, limit: 100 }
    const answer = await page.ask('api/channels', { ...asked, match: namePattern(match) })
    if (asked.match === match && asked.order === order) found = answer
    draw()
  }
  const change = (wait) => {
    page.remember({ match, order })
    clearTimeout(typing)
    typing = setTimeout(() => page.attempt(poll), wait)
  }

  function draw() {
    page.draw(
      h('h1', {}, 'Channels'),
      h('div', { class: 'search' },
        h('input', { id: 'search', type: 'search', value: match, placeholder: 'Part of a name, or orders.*', 'aria-label': 'Search channels',
          autocomplete: 'off', spellcheck: false, oninput: (event) => { match = event.target.value; change(TYPING_MS) } }),
        h('select', { 'aria-label': 'Order', value: order, onchange: (event) => { order = event.target.value; change(0) } },
          Object.entries(ORDERS).map(([value, text]) => h('option', { value }, text)))),
      found && h('p', { class: 'soft' }, summary(found, match)),
      found && h('div', { class: 'rows channels' }, found.channels.map((channel) =>
        h('a', { class: 'row', key: channel.name, href: link('channel', { channel: channel.name }) },
          h('span', { class: 'name' }, name(channel.name)),
          h('span', {}, channel.messages ? `${many(channel.messages, 'message')}` : 'no messages'),
          h('span', { class: 'minor' }, channel.messages ? bytes(channel.bytes) : ''),
          h('span', { class: 'minor' }, channel.messages ? `${rate(channel.rate)}/s` : ''),
          h('span', {}, channel.subscribers ? many(channel.subscribers, 'subscriber') : ''),
          h('span', { class: 'when' }, isTime(channel.latest_ms) ? ago(channel.latest_ms) : '')))))
  }

  draw()
  document.getElementById('search').focus({ preventScroll: true })
  page.every(3000, poll, 150) // a search may read the disk
}

function summary(found, match) {
  const { count: all, channels: shown } = found
  if (!all) return absent(found, match ? `No channel has “${match}” in its name. Names are case-sensitive.` : 'There are no channels yet. Publishing a message creates one.')
  const what = match ? `${many(all, 'channel')} ${all === 1 ? 'matches' : 'match'}` : many(all, 'channel')
  return shown.length < all ? `${what}. Showing the first ${count(shown.length)}.` : `${what}.`
}
