// Pages through the keys of a database. One request searches only so far, so a rare pattern takes several.

import { namePattern } from './api.js'
import { cache } from './cache.js'
import { h } from './dom.js'
import { bytes, count, duration, many } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link } from './page.js'
import { SCAN_PAGE, TYPES, length, scan } from './stored.js'

const TYPING_MS = 250

export function keys(page) {
  const asked = { database: '0', match: '', type: '', cursor: '', ...page.given }
  const given = (more) => Object.fromEntries(Object.entries({ ...asked, ...more }).filter(([, value]) => value))
  const cacheFacts = cache(page, draw)
  let found = null
  let databases = null
  let searches = 0 // only the last one goes on
  let typing

  async function search() {
    const number = ++searches
    for await (const soFar of scan(page, 'api/keys', given({ match: namePattern(asked.match) }), 'keys')) {
      if (number !== searches) return
      found = soFar
      databases = found.databases ?? databases
      draw()
    }
  }

  const change = (what, wait = 0) => (event) => {
    Object.assign(asked, { [what]: event.target.value, cursor: '' })
    page.remember(given())
    searches++
    clearTimeout(typing)
    typing = setTimeout(search, wait)
  }

  const pager = (text) => h('div', { class: 'pager' }, h('p', { class: 'soft' }, text),
    asked.cursor && h('a', { href: link('keys', given({ cursor: '' })) }, 'First page'),
    found.next && !found.isSearching && h('a', { href: link('keys', given({ cursor: found.next })) }, found.rows.length < SCAN_PAGE ? 'Continue search' : 'Next page'))

  function draw() {
    const numbers = [...new Set(['0', ...Object.keys(databases ?? {}), asked.database])].sort((a, b) => a - b)
    page.draw(
      h('div', { class: 'pager' }, h('h1', {}, 'Keys'), h('button', { type: 'button', class: 'plain', onclick: search }, 'Refresh')),
      cacheFacts(),
      h('div', { class: 'search of-keys' },
        h('input', { id: 'search', type: 'search', value: asked.match, placeholder: 'Part of a name, or user:*', 'aria-label': 'Search keys',
          autocomplete: 'off', spellcheck: false, oninput: change('match', TYPING_MS) }),
        h('select', { 'aria-label': 'Type', value: asked.type, onchange: change('type') },
          Object.entries({ '': 'any type', ...TYPES }).map(([value, text]) => h('option', { value }, text))),
        h('select', { 'aria-label': 'Database', value: asked.database, onchange: change('database') },
          numbers.map((value) => h('option', { value }, `database ${value}`, databases && ` (${count(databases[value] ?? 0)})`)))),
      found && pager(!found.hasFailed && summary(found, asked)),
      found && h('div', { class: 'rows keys' }, found.rows.map((key) => row(key, asked.database))),
      found?.rows.length > 20 && pager(''))
  }

  draw()
  document.getElementById('search').focus({ preventScroll: true })
  search()
}

function summary(found, { match, type, database, cursor }) {
  const { rows, next, isSearching } = found
  if (isSearching) return `Searching … ${many(rows.length, 'key')} so far.`
  if (rows.length) return `${many(rows.length, 'key')}${next ? ' on this page. Keys are sorted only within each page' : cursor ? ' on the last page' : ''}.`
  if (next) return 'No key matches so far, but the search is not complete.'
  if (cursor) return absent(found, 'There are no more keys.')
  return absent(found, match ? 'No key matches. Names are case-sensitive.' : type ? 'No key matches.' : `Database ${database} has no keys.`)
}

const row = (key, database) => h('a', { class: 'row', key: key.name, href: link('key', { key: key.name, database }) },
  h('span', { class: 'name' }, name(key.name)),
  h('span', {}, TYPES[key.type]),
  h('span', {}, length(key)),
  h('span', { class: 'minor' }, `uses ${bytes(key.bytes)}`),
  h('span', { class: 'when' }, key.ttl_ms !== null && `expires in ${duration(key.ttl_ms)}`))
