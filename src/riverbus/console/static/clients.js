// Who is connected to which node, what each is subscribed to, and how far behind it is.

import { post } from './api.js'
import { tone } from './charts.js'
import { h } from './dom.js'
import { bytes, count, duration, many, rate } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link, say } from './page.js'
import { escapeLine } from './text.js'

const SORTS = { delivered_bytes: 'most received', published_bytes: 'most published', unread_bytes: 'most unread', late: 'lagging' }

/** Sorts by the time until a client loses messages, and then by the age of its oldest unread message. */
const byUrgency = ({ late: a }, { late: b }) => (a.left_s ?? Infinity) - (b.left_s ?? Infinity) || b.late_s - a.late_s

export function clients(page) {
  let { match = '', sort = 'delivered_bytes' } = page.given
  let found = null
  let typing

  async function poll() {
    const asked = { ...(match && { match }), ...(sort === 'late' ? { late: 1 } : { sort }), limit: 100 }
    const { nodes, silent } = await page.ask('api/clients', asked)
    const all = Object.entries(nodes).flatMap(([node, report]) => report.clients.map((client) => ({ ...client, node })))
    found = { silent, clients: all.sort(sort === 'late' ? byUrgency : (a, b) => b[sort] - a[sort]), count: Object.values(nodes).reduce((sum, report) => sum + report.count, 0) }
    draw()
  }
  function change(wait) {
    page.remember({ ...(match && { match }), sort })
    clearTimeout(typing)
    typing = setTimeout(() => page.attempt(poll), wait)
  }

  async function disconnect(client) {
    const who = escapeLine(client.name || client.address)
    if (!confirm(`Disconnect ${who}? Most clients reconnect immediately.`)) return
    const done = await page.attempt(() => post('api/disconnect', { node: client.node, id: client.id }))
    if (done?.silent[client.node]) say(`Node ${client.node} did not respond, so ${who} may still be connected.`)
    else if (done?.silent[`${client.node}/${client.gateway}`]) say(`No response from ${client.gateway}, so ${who} may still be connected.`)
    else if (done) say(Object.values(done.nodes).includes(true) ? `${who} is disconnected.` : `${who} had already disconnected.`)
    await page.attempt(poll)
  }

  function draw() {
    page.draw(
      h('h1', {}, 'Clients'),
      h('div', { class: 'search' },
        h('input', { id: 'search', type: 'search', value: match, placeholder: 'Name, address, user or channel', 'aria-label': 'Search clients', autocomplete: 'off', spellcheck: false,
          oninput: (event) => { match = event.target.value; change(250) } }),
        h('select', { 'aria-label': 'Sort order', value: sort, onchange: (event) => { sort = event.target.value; change(0) } },
          Object.entries(SORTS).map(([value, text]) => h('option', { value }, text)))),
      found && h('p', { class: 'soft' }, summary(found, match, sort)),
      found && h('div', { class: 'rows clients' }, found.clients.map((client) => row(client, disconnect))))
  }

  draw()
  page.every(2000, poll)
}

function summary({ clients: shown, count: all, silent }, match, sort) {
  if (!all) return absent({ silent }, sort === 'late' ? 'No client is behind.' : match ? 'No client matches. Names are case-sensitive.' : 'No client is connected.')
  return `${many(all, 'client')}${sort === 'late' ? (all === 1 ? ' is behind' : ' are behind') : ''}.${shown.length < all ? ` Showing the first ${count(shown.length)}.` : ''}`
}

const row = (client, disconnect) => h('div', { class: 'row', key: `${client.node} ${client.id}` },
  h('span', { class: `name ${tone(client.node)}` }, h('i', { class: 'swatch', title: `node ${client.node}` }), name(client.name || client.address),
    h('small', {}, [client.kind === 'page' ? `browser of app ${client.user}` : client.user !== 'default' && client.user, client.name && client.address, client.library, `node ${client.node}`, client.gateway].filter(Boolean).join(', '))),
  h('span', {}, client.subscriptions ? [`${many(client.subscriptions, 'subscription')}`, h('small', {}, client.channels.map((channel) =>
    h('a', { key: channel, href: link('channel', { channel }) }, name(channel))), client.channels.length < client.subscriptions && ' and more')] : ''),
  h('span', {}, `receives ${bytes(client.delivered_bytes)}/s`, h('small', {}, client.published ? `publishes ${rate(client.published)} messages/s` : '')),
  h('span', { class: 'when' }, client.late && lateness(client.late, client.unread_bytes)),
  h('button', { type: 'button', class: 'plain', 'aria-label': `Disconnect ${client.name || client.address}`, onclick: () => disconnect(client) }, 'Disconnect'))

const lateness = ({ channel, late_s: late, left_s: left }, unread) => h('span', { class: 'bad' }, `${duration(late * 1000)} behind`,
  h('small', {}, `${bytes(unread)} unread`, channel && [', with more in the history of ', name(channel)], left !== null && (left ? `, and may lose messages in ${duration(left * 1000)} unless it catches up` : ', and is losing messages')))
