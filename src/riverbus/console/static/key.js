// One key: what it is, and a page of what it holds. With `limit=1` in its address, one element is shown at length.

import { h } from './dom.js'
import { bytes, count, duration, isTime, many, time, timeOf } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link } from './page.js'
import { TYPES, answerOf, fact, fieldName, large, length, small } from './stored.js'

const PAGE = 100
const exact = (number) => number.toLocaleString('en')

export function key(page) {
  const { key: wanted = '', database = '0', cursor, limit } = page.given
  const place = { key: wanted, database }
  const isAlone = limit === '1'
  const to = (more) => link('key', { ...place, ...more })
  let found = null

  async function read() {
    found = await answerOf(page, 'api/key', { ...place, ...(cursor && { cursor }), limit: isAlone ? 1 : PAGE })
    draw()
  }

  /** A value of the element at this cursor. */
  const shown = (value, at) => [
    isAlone ? large(value) : small(value),
    value.shown < value.bytes && h('small', {}, `Truncated to ${bytes(value.shown)} of ${bytes(value.bytes)}. `, !isAlone && h('a', { href: to({ cursor: at, limit: 1 }) }, 'Show more')),
  ]

  function pager(text) {
    const isStream = found.type === 'stream'
    const last = found.elements && found.next && !isAlone && found.length - PAGE > Number(found.next)
    return h('div', { class: 'pager' }, h('p', { class: 'soft' }, text),
      cursor && h('a', { href: to() }, isStream ? 'Newest' : 'First page'),
      found.next && h('a', { href: to({ cursor: found.next, ...(isAlone && { limit }) }) }, isStream ? 'Older' : 'Next'),
      last && h('a', { href: to({ cursor: found.length - PAGE }) }, 'Last page'))
  }

  function contents() {
    if (found.value) return [pager(extent(found)), h('div', { class: 'whole' }, large(found.value, found.start))]
    const rows = found.entries?.map((each) => entry(each, shown, !isAlone && to({ cursor: each.id, limit: 1 })))
      ?? found.elements.map((each, at) => element(each, found.type, found.start + at, shown))
    return [pager(extent(found)), h('div', { class: `rows contents ${found.type} ${isAlone ? 'whole' : ''}` }, rows), rows.length > 20 && pager('')]
  }

  function draw() {
    page.draw(
      h('div', { class: 'pager path' },
        h('p', {}, h('a', { href: link('keys', { database }) }, 'Keys'), ` / database ${database}`),
        h('button', { type: 'button', class: 'plain', onclick: read }, 'Refresh')),
      h('h1', { class: 'name' }, name(wanted)),
      found?.hasFailed && cursor && h('p', {}, h('a', { href: to() }, 'First page')),
      found?.type === 'none' && h('p', {}, absent(found, 'There is no such key. It may have expired, or been deleted or evicted.')),
      found?.type in TYPES && [facts(found, database), contents()])
  }

  addEventListener('resize', draw, { signal: page.signal }) // a dump has shorter lines on a small screen
  draw()
  read()
}

function facts(found, database) {
  const { http, groups = [], group_count: groupCount } = found
  return h('dl', { class: 'facts' },
    fact('Type', TYPES[found.type], found.is_on_disk && ', on disk'),
    fact('Length', length(found)),
    fact('Size', bytes(found.bytes)),
    fact('Expires', found.ttl_ms === null ? 'never' : `in ${duration(found.ttl_ms)}`),
    'idle_s' in found && fact('Idle for', found.idle_s ? duration(1000 * found.idle_s) : 'under 1 s'),
    http && fact('Content type', name(http.content_type)),
    found.last_id && fact(http?.is_closed ? 'Closed at' : 'Last ID', h('code', {}, found.last_id)),
    found.has_history && fact('History', h('a', { href: link('channel', { channel: found.name }) }, 'Search and follow')),
    groupCount > 0 && fact('Groups', groups.map((group) => [h('a', { href: link('groups', { stream: found.name, group, database }) }, name(group)), ' ']),
      groups.length < groupCount && `and ${count(groupCount - groups.length)} more`))
}

/** Which part of the key this page has. */
function extent(found) {
  const { type, length: all, start, value, elements, entries, next } = found
  if (entries) return entries.length ? `${many(entries.length, 'entry', 'entries')}${entries.length > 1 ? ', newest first' : ''}.` : absent(found, 'No entries.')
  const size = value ? value.shown : elements.length
  const kind = value?.hex ? 'Binary data. ' : type === 'zset' ? 'Lowest score first. ' : ''
  if (!start && !next) return kind
  return size ? `${kind}${value ? 'Bytes' : 'Showing'} ${exact(start + 1)} to ${exact(start + size)} of ${exact(all)}.` : 'This page is past the end of the value.'
}

const label = (value) => [fieldName(value), value.shown < value.bytes && h('small', {}, `Truncated to ${bytes(value.shown)} of ${bytes(value.bytes)}.`)]

const element = ({ field, score, value }, type, rank, shown) => h('div', { class: 'row' },
  type !== 'set' && h('div', { class: 'label' }, field ? label(field) : score ?? rank),
  h('div', {}, shown(value, rank)))

function entry({ id, fields, field_count: all }, shown, more) {
  const ms = timeOf(id)
  return h('div', { class: 'row', key: id },
    h('div', { class: 'label' }, id, isTime(ms) && h('small', {}, time(ms))),
    h('div', {},
      h('dl', { class: 'fields' }, fields.map(({ field, value }) => [h('dt', {}, label(field)), h('dd', {}, shown(value, id))])),
      fields.length < all && h('small', {}, `Truncated to ${count(fields.length)} of ${count(all)} fields. `, more && h('a', { href: more }, 'Show more'))))
}
