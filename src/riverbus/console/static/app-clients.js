// Who is in an app now: its occupied channels, the members of one, and the search for connections.

import { appLink, appPath, empty, withValues } from './app-parts.js'
import { asText } from './app-record.js'
import { h } from './dom.js'
import { count, duration, many, processName } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link } from './page.js'
import { readable } from './text.js'

const TYPING_MS = 250
const CHANNELS_SHOWN = 8 // of one connection
const IDS_SHOWN = 4

/** Polls a route. `state.found` is its last answer, and `state.search` draws a field for the `parameter`. */
export function polled(page, { id, draw }, route, fixed, parameter = '') {
  const state = { found: null, text: page.given[parameter] ?? '', asked: '' }
  let typing

  async function poll() {
    const asked = state.text.trim()
    const found = await page.attempt(() => page.ask(appPath(id, route), withValues({ ...fixed, [parameter]: asked })))
    if (asked === state.text.trim()) Object.assign(state, { found, asked })
    draw()
  }
  function type(event) {
    state.text = event.target.value
    page.remember(withValues({ ...page.given, [parameter]: state.text }))
    clearTimeout(typing)
    typing = setTimeout(poll, TYPING_MS)
  }

  state.search = (label) => h('div', { class: 'search' },
    h('input', { id: 'search', type: 'search', value: state.text, placeholder: label, 'aria-label': label, maxlength: 200, autocomplete: 'off', spellcheck: false, oninput: type }))
  page.every(2000, poll, 20)
  return state
}

const counted = (all, shown, what, first = 'first') => all > 0
  && h('p', { class: 'soft' }, `${many(all, what)}.${shown.length < all ? ` Showing the ${first} ${count(shown.length)}.` : ''}`)

export function channelsPart(page, shown) {
  if (page.given.channel) return oneChannel(page, shown, page.given.channel)
  const state = polled(page, shown, '/channels', {}, 'prefix')
  const row = ({ name: channel, subscribers, members }) => h('a', { class: 'row', key: channel, href: appLink(shown.id, { part: 'channels', channel }) },
    h('span', { class: 'name' }, name(channel)), h('span', {}, members !== null && many(members, 'member')), h('span', { class: 'when' }, many(subscribers, 'subscriber')))
  return () => [
    state.search('Channel name prefix'),
    state.found && [
      counted(state.found.count, state.found.channels, 'occupied channel'),
      h('div', { class: 'rows occupied' }, state.found.channels.map(row)),
      !state.found.count && absent({ silent: shown.app?.uncounted, outdated: state.found.outdated }, state.asked
        ? empty('No occupied channel has this prefix', 'Type the name from the beginning, including any private- or presence- prefix. Names are case-sensitive.')
        : empty('No channel is occupied', 'A channel is listed while a client is subscribed. If a channel is missing, look for a refusal in ', h('a', { href: appLink(shown.id) }, 'the log'), '.')),
    ],
  ]
}

function oneChannel(page, shown, channel) {
  const { id } = shown
  const members = channel.startsWith('presence-') && polled(page, shown, '/members', { channel })
  const connections = polled(page, shown, '/connections', { channel })
  const row = (member) => h('a', { class: 'row', key: member.id, href: appLink(id, { part: 'connections', match: member.id }) },
    h('span', { class: 'name' }, name(member.id)), h('code', { class: 'soft' }, member.user_info !== null && readable(asText(member.user_info))))
  return () => [
    h('div', { class: 'title' }, h('h2', { class: 'name' }, name(channel)),
      h('p', { class: 'links' }, h('a', { href: appLink(id, { channel }) }, 'View log'),
        shown.app && h('a', { href: link('channel', { channel: shown.app.settings.prefix + channel }) }, 'View history'))),
    members && members.found && [
      counted(members.found.count, members.found.members, 'member') || h('p', { class: 'soft' }, 'The channel has no members.'),
      h('div', { class: 'rows members' }, members.found.members.map(row)),
    ],
    connectionList(id, connections, h('p', { class: 'soft' }, 'No client is subscribed.')),
  ]
}

export function connectionsPart(page, shown) {
  const state = polled(page, shown, '/connections', {}, 'match')
  const log = h('a', { href: appLink(shown.id) }, 'the log')
  return () => [
    state.search('User, member or socket ID'),
    connectionList(shown.id, state, state.asked
      ? empty('No client with this ID is connected', 'Type the complete ID, which is case-sensitive. A connection has a user once it has signed in, presented a token or joined a presence channel.')
      : empty('No client is connected', 'Open your page. If its connection does not appear here, ', log, ' shows whether it was refused.')),
  ]
}

const connectionList = (id, { found }, nobody) => found && [
  counted(found.count, found.connections, 'connection', 'newest') || absent(found, nobody),
  h('div', { class: 'rows connections' }, found.connections.map((each) => connection(id, each))),
]

function connection(id, { socket_id: socket, process, address, transport, age_s: age, user, channels, members, stream }) {
  const who = [user && `user ${user}`, ...new Set(Object.values(members).map((member) => `member ${member}`))].filter(Boolean)
  return h('div', { class: 'row', key: `${process} ${socket}` },
    h('span', { class: 'name' }, socket, h('small', {}, who.slice(0, IDS_SHOWN).map((each, at) => [at > 0 && ', ', name(each)]),
      who.length > IDS_SHOWN ? ' and more' : !who.length && 'anonymous')),
    h('span', { class: 'links' }, channels.slice(0, CHANNELS_SHOWN).map((channel) => h('a', { href: appLink(id, { part: 'channels', channel }) }, name(channel))),
      stream && h('a', { href: appLink(id, { part: 'streams', stream }) }, 'reads ', name(stream)),
      h('span', { class: 'soft' }, channels.length > CHANNELS_SHOWN ? 'and more' : !channels.length && transport !== 'stream' && 'no channels')),
    h('span', {}, `${transport} for ${duration(Math.max(1, Math.round(age)) * 1000)}`, h('small', {}, `from ${address}`), h('small', {}, `at ${processName(process)}`)),
    h('a', { href: appLink(id, { socket_id: socket }), 'aria-label': `View log: ${socket}` }, 'View log'))
}
