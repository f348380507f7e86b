// One record of an app's log: a line, which opens to all that is known of it.

import { appLink } from './app-parts.js'
import { copyButton } from './copy.js'
import { h } from './dom.js'
import { bytes, processName, time } from './figures.js'
import { payload } from './message.js'
import { name } from './names.js'
import { link } from './page.js'
import { readable } from './text.js'

/** The log's filters, each with the kinds of records that it shows. */
export const KINDS = {
  refusals: ['refusal'],
  connections: ['connection', 'signin'],
  subscriptions: ['subscription'],
  members: ['member'],
  events: ['event', 'history'],
  webhooks: ['webhook'],
  streams: ['stream'],
  readers: ['reader'],
}
const LABELS = { refusal: 'refused', signin: 'sign-in' }
const BODIES = { data: 'Data', user_info: 'User info', events: 'Events sent', body: 'Response' }
const PREVIEW = 240
const ESCAPE_MAX = 12 // the length of an emoji as JSON escapes

export const asText = (value) => (typeof value === 'string' ? value : JSON.stringify(value))

export function recordRow(row, id, draw) {
  const { record } = row
  const { kind, what, details } = record
  const isBad = kind === 'refusal' || (kind === 'webhook' && what !== 'taken')
  const shown = details.data ?? details.user_info ?? details.body
  row.preview ??= shown === undefined || shown === null ? '' : readable(asText(shown).slice(0, ESCAPE_MAX * PREVIEW)).slice(0, PREVIEW)
  return h('details', { key: row.key, class: `record ${kind} ${isBad ? 'failed' : record.advice ? 'doubtful' : ''}`, open: row.isOpen,
    ontoggle: ({ target }) => { if (row.isOpen !== target.open) { row.isOpen = target.open; draw() } } },
  h('summary', { class: 'row' },
    h('time', {}, time(record.at_ms)),
    h('span', { class: 'kind' }, LABELS[kind] ?? kind),
    h('span', { class: 'said' }, record.text,
      record.steps?.map((step) => h('small', { class: 'step' }, `${step}.`)),
      record.advice && h('small', { class: 'advice' }, record.advice),
      row.preview && h('code', { class: 'preview' }, row.preview)),
    h('code', { class: 'socket' }, record.socket_id)),
  row.isOpen && (row.opened ??= opened(record, id)))
}

function opened({ process, socket_id: socket, user, member, channel, stream, details }, id) {
  const only = (subject, value) => value && h('a', { href: appLink(id, { [subject]: value }), title: 'Show only these records' }, name(value))
  const facts = {
    Socket: only('socket_id', socket),
    User: only('user', user),
    Member: only('user', member),
    Channel: only('channel', channel),
    Stream: only('stream', stream),
    Messages: stream && h('a', { href: appLink(id, { part: 'streams', stream }) }, 'open the stream'),
    'ID of the data below': stream && details.id,
    Process: processName(process),
    From: details.address,
    Origin: details.origin,
    Size: details.bytes && bytes(details.bytes),
    Delivery: details.bus_channel && h('a', { href: link('message', { channel: details.bus_channel, id: details.id }) }, `message ${details.id}`),
  }
  return h('div', { class: 'opened' },
    details.has_no_app && h('p', { class: 'soft' }, 'This client did not name an existing app, so the record appears in the log of every app.'),
    h('dl', { class: 'facts' }, Object.entries(facts).map(([name, value]) => value && h('div', {}, h('dt', {}, name), h('dd', {}, value)))),
    Object.entries(BODIES).map(([name, title]) => (details[name] ?? '') !== '' && h('div', {},
      h('div', { class: 'head' }, h('h2', {}, name === 'data' && details.is_cut ? 'The beginning of the message' : title), copyButton(asText(details[name]), title)),
      payload(asText(details[name])))))
}
