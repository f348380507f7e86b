// An app's streams: a page of them, and one with its readers and messages. The list is a scan, so it is not polled.

import { polled } from './app-clients.js'
import { appLink, appPath, empty, withValues } from './app-parts.js'
import { h } from './dom.js'
import { bytes, count, duration, many, processName } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link } from './page.js'
import { SCAN_PAGE, fieldName, inline, scan } from './stored.js'

const TYPING_MS = 250
const MODES = { sse: 'server-sent events', 'long-poll': 'long poll' }

const FAILURES = ['failed', 'cancelled', 'abandoned']
const ENDS = {
  complete: 'The writer completed the stream.',
  stopped: 'The stream was closed by a client other than its writer.',
  failed: 'The writer reported an error, or writes were lost in a restore.',
  cancelled: 'The writer was cancelled.',
  abandoned: 'The writer crashed, or could not reach the bus before its lease expired.',
}
const ENDS_WITHOUT_WRITER = {
  stopped: 'The stream was closed before a writer started.',
  abandoned: 'Nothing was appended within the app’s stream_idle time.',
}

function stateOf(isClosed, writer) {
  if (!writer) return isClosed ? 'closed' : 'open'
  if (isClosed) return writer.end
  return writer.end ? 'awaiting retry' : 'being written'
}

function status(isClosed, writer) {
  const tone = FAILURES.includes(writer?.end) ? 'broken' : isClosed ? '' : 'open'
  return h('span', { class: `stream-state ${tone}` }, stateOf(isClosed, writer))
}

export function streamsPart(page, shown) {
  if (page.given.stream) return oneStream(page, shown)
  const { id, draw } = shown
  let { match = '', cursor = '' } = page.given
  let found = null
  let searches = 0 // only the last one goes on
  let typing

  async function search() {
    const number = ++searches
    for await (const soFar of scan(page, appPath(id, '/streams'), withValues({ match: match.trim(), cursor }), 'streams')) {
      if (number !== searches) return
      found = soFar
      draw()
    }
  }

  function type(event) {
    match = event.target.value
    cursor = ''
    page.remember(withValues({ id, part: 'streams', match }))
    searches++
    clearTimeout(typing)
    typing = setTimeout(search, TYPING_MS)
  }

  const pager = (text) => h('div', { class: 'pager' }, h('p', { class: 'soft' }, text),
    cursor && h('a', { href: appLink(id, { part: 'streams', match }) }, 'First page'),
    found.next && !found.isSearching && h('a', { href: appLink(id, { part: 'streams', match, cursor: found.next }) }, found.rows.length < SCAN_PAGE ? 'Continue search' : 'Next page'))

  function results() {
    if (found.hasFailed) return pager('')
    if (!found.rows.length && !found.next && !cursor) return absent(found, noStreams(shown.app, match))
    return [
      pager(summary(found, cursor)),
      h('div', { class: 'rows streams' }, found.rows.map((each) => row(id, each))),
      found.rows.length > 20 && pager(''),
    ]
  }

  /** Enter needs no scan, however many streams there are. */
  function open(event) {
    event.preventDefault()
    if (match.trim()) location.hash = appLink(id, { part: 'streams', stream: match.trim() })
  }

  search()
  return () => [
    h('form', { class: 'search', role: 'search', onsubmit: open },
      h('input', { id: 'search', type: 'search', value: match, placeholder: 'Part of a stream name', 'aria-label': 'Part of a stream name',
        maxlength: 200, autocomplete: 'off', spellcheck: false, oninput: type }),
      h('button', { type: 'button', class: 'plain', onclick: search }, 'Refresh')),
    found && results(),
  ]
}

function summary({ rows, next, isSearching }, cursor) {
  const streams = many(rows.length, 'stream')
  if (isSearching) return `Searching … ${streams} so far.`
  if (next) return `${streams} on this page. To open any stream, type its complete name and press Enter.`
  return `${streams}${cursor ? ' on the last page' : ''}.`
}

const noStreams = (app, match) => empty(match ? 'No stream has this in its name' : 'This app has no streams',
  match && 'Names are case-sensitive. ', 'A stream is created by a writer, a PUT request, or an XADD to a key that begins with ',
  app ? h('code', {}, app.settings.stream_prefix ?? `${app.settings.prefix}stream:`) : 'the app’s stream prefix')

const row = (id, stream) => h('a', { class: 'row', key: stream.name, href: appLink(id, { part: 'streams', stream: stream.name }) },
  h('span', { class: 'name' }, name(stream.name)),
  status(stream.is_closed, stream.writer),
  h('span', {}, many(stream.length, 'message')),
  h('span', { class: stream.readers ? null : 'soft' }, many(stream.readers, 'reader')),
  h('span', { class: 'when' }, stream.ttl_ms === null ? 'never expires' : `expires in ${duration(stream.ttl_ms)}`))

function oneStream(page, shown) {
  const { id } = shown
  const { stream, cursor } = page.given
  const state = polled(page, shown, '/stream', { stream, cursor })
  const to = (more) => appLink(id, { part: 'streams', stream, ...more })

  const contents = (found) => [
    facts(found),
    found.writer?.end && h('p', {}, (found.writer.attempt ? ENDS : ENDS_WITHOUT_WRITER)[found.writer.end]),
    found.text && h('div', { class: 'payload answer-text', tabindex: 0, role: 'region', 'aria-label': 'Text of the stream' }, found.text),
    found.text && found.is_text_cut && h('p', { class: 'soft' }, 'Only the beginning of the text is shown.'),
    h('p', { class: 'soft' }, found.reader_count ? `${many(found.reader_count, 'live reader')}.` : absent({ silent: found.silent }, 'No live readers.'),
      found.readers.length < found.reader_count && ` Showing ${count(found.readers.length)} of them.`),
    h('div', { class: 'rows readers' }, found.readers.map((each) => reader(id, each))),
    h('div', { class: 'pager' }, h('p', { class: 'soft' }, found.entries.length ? 'Messages, newest first.' : absent({ outdated: found.outdated }, 'No messages.')),
      cursor && h('a', { href: to() }, 'Newest'),
      found.next && h('a', { href: to({ cursor: found.next }) }, 'Older')),
    h('div', { class: 'rows appended' }, found.entries.map((each) => message(found.name, each))),
  ]

  return () => [
    h('div', { class: 'title' }, h('h2', { class: 'name' }, name(stream)), h('p', { class: 'links' }, h('a', { href: appLink(id, { stream }) }, 'View log'))),
    state.found && (state.found.type === 'stream' ? contents(state.found) : absent({ outdated: state.found.outdated }, missing(state.found))),
  ]
}

const missing = (found) => empty('There is no such stream', 'The key ', h('code', {}, name(found.name)),
  found.type === 'none' ? ' does not exist. It may have expired, or an XADD may have gone to a key without the app’s prefix.' : ' has another type.')

function facts(found) {
  const all = {
    State: status(found.http?.is_closed, found.writer),
    ...(found.writer?.attempt > 0 && { Writer: h('code', {}, name(found.writer.name)), Attempt: found.writer.attempt }),
    Length: many(found.length, 'message'),
    Size: bytes(found.bytes),
    Expires: found.ttl_ms === null ? 'never' : `in ${duration(found.ttl_ms)}`,
    'Content type': name(found.http?.content_type ?? 'application/json'),
    Key: h('a', { href: link('key', { key: found.name }) }, h('code', {}, name(found.name))),
  }
  return h('dl', { class: 'facts' }, Object.entries(all).map(([label, value]) => h('div', {}, h('dt', {}, label), h('dd', {}, value))))
}

const reader = (id, { user, mode, address, process, after }) => h('div', { class: 'row' },
  h('span', { class: 'name' }, user ? h('a', { href: appLink(id, { user }), title: 'View the log of this user' }, 'user ', name(user)) : 'no user'),
  h('span', {}, `${MODES[mode]} from ${address}, at ${processName(process)}`),
  h('span', { class: 'soft' }, after && ['has read up to ', h('code', {}, after)]))

/** A line that links to the whole entry. */
function message(key, { id, fields }) {
  const isLoneData = fields.length === 1 && fields[0].field.text === 'data'
  return h('a', { class: 'row', key: id, href: link('key', { key, cursor: id, limit: 1 }) },
    h('code', { class: 'soft' }, id),
    h('span', { class: 'stored' }, fields.map(({ field, value }) => [!isLoneData && h('span', { class: 'soft' }, fieldName(field), ' '), inline(value), ' '])))
}
