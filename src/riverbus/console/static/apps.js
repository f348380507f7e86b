// All apps, and the form that adds one. The node sends the whole list, which is filtered here.

import { post } from './api.js'
import { reveal } from './app-setup.js'
import { SOURCES, appLink, field, problems, titleOf, uncounted } from './app-parts.js'
import { h } from './dom.js'
import { bytes, count, many } from './figures.js'
import { name } from './names.js'
import { link } from './page.js'
import { escapeLine } from './text.js'

const SHOWN = 100
const REASONS_SHOWN = 3
const byName = new Intl.Collator('en', { numeric: true }).compare
const folded = (text) => escapeLine(text).normalize('NFKC').toUpperCase()

export const apps = (page) => (page.given.add ? add(page) : all(page))

function all(page) {
  let { match = '' } = page.given
  let found = null
  let shown = SHOWN

  function filter(event) {
    match = event.target.value
    shown = SHOWN
    draw()
    page.remember(match ? { match } : {})
  }

  function draw() {
    const wanted = folded(match.trim())
    const fitting = found?.apps.filter((app) => [app.name, app.id, app.key].some((text) => folded(text).includes(wanted))) ?? []
    page.draw(
      h('div', { class: 'title' }, h('h1', {}, 'Apps'), h('a', { class: 'button', href: link('apps', { add: 1 }) }, 'Add an app')),
      h('div', { class: 'search' },
        h('input', { id: 'search', type: 'search', value: match, placeholder: 'Name, ID or key', 'aria-label': 'Filter apps', autocomplete: 'off', spellcheck: false, oninput: filter })),
      found && h('p', { class: 'soft' }, summary(found.apps, fitting, wanted)),
      found && uncounted(found),
      h('div', { class: 'rows apps' }, fitting.slice(0, shown).map(row),
        !wanted && found?.outside && isUsed(found.outside) && outside(found.outside)),
      fitting.length > shown && h('p', {}, h('button', { type: 'button', class: 'plain', onclick: () => { shown += 2 * SHOWN; draw() } },
        `Show more (${count(fitting.length - shown)} left)`)))
  }

  draw()
  page.every(3000, async () => {
    found = await page.ask('api/apps')
    found.apps.sort((one, other) => byName(titleOf(one), titleOf(other)))
    draw()
  }, 20)
}

function summary(every, fitting, wanted) {
  if (!every.length) return 'There is no app yet. Add one to get a key for browsers and a secret for your backend.'
  if (wanted) return fitting.length ? `${count(fitting.length)} of ${many(every.length, 'app')}.` : 'No app has this in its name, ID or key.'
  if (every.length === 1 && every[0].source === 'built-in') return 'Only the built-in app exists, which is for trying Riverbus on this machine. Add your own app for anything else.'
  return `${many(every.length, 'app')} with ${many(every.reduce((sum, app) => sum + app.connections, 0), 'connection')}.`
}

const row = (app) => h('a', { class: 'row', key: app.id, href: appLink(app.id) },
  h('span', { class: 'called' }, h('b', {}, name(titleOf(app))), h('small', {}, 'ID ', h('code', {}, app.id))),
  h('code', { class: 'minor' }, app.key),
  h('span', { class: 'soft' }, SOURCES[app.source] ?? app.source),
  h('span', { class: 'when' }, app.enabled ? many(app.connections, 'connection') : h('b', { class: 'bad' }, 'disabled')),
  usage(app))

const outside = (figures) => h('div', { class: 'row', key: '(outside)' },
  h('span', { class: 'called' }, h('b', {}, 'Outside the apps'), h('small', {}, 'Names without an app’s prefix, and unknown keys')),
  usage(figures))

const total = (parts) => Object.values(parts).reduce((sum, part) => sum + part, 0)
const isUsed = (figures) => figures.published + figures.deliveries + total(figures.stored_bytes) + total(figures.refusals) > 0

/** The figures of the whole cluster. Refusals come with their most frequent reasons. */
function usage({ published = 0, deliveries = 0, stored_bytes: stored = { memory: 0, disk: 0 }, refusals = {} }) {
  const reasons = Object.entries(refusals).sort((one, other) => other[1] - one[1]).map(([reason, times]) => `${reason} ${count(times)}`)
  const named = reasons.slice(0, REASONS_SHOWN).join(', ') + (reasons.length > REASONS_SHOWN ? ', …' : '')
  return h('span', { class: 'usage soft' },
    h('span', {}, `${count(published)} published`),
    h('span', {}, `${count(deliveries)} delivered`),
    h('span', { title: `${bytes(stored.memory)} in memory, ${bytes(stored.disk)} on disk` }, `${bytes(total(stored))} stored`),
    reasons.length > 0 && h('span', { class: 'bad', title: reasons.join(', ') }, `${count(total(refusals))} refused (${named})`))
}

function add(page) {
  let reasons = []
  let isBusy = false

  async function submit(event) {
    event.preventDefault()
    if (isBusy) return
    const stated = [...new FormData(event.target)].map(([name, value]) => [name, String(value).trim()]).filter(([, value]) => value)
    isBusy = true
    draw()
    reasons = await page.reasons(async () => reveal(await post('api/apps', Object.fromEntries(stated)))) // also if the view has ended
    isBusy = false
    draw()
  }

  const input = (name, more) => h('input', { name, autocomplete: 'off', spellcheck: false, ...more })
  function draw() {
    page.draw(
      h('p', { class: 'path' }, h('a', { href: link('apps') }, 'Apps')),
      h('h1', {}, 'Add an app'),
      h('p', { class: 'soft' }, 'An app has its own key, secret and channels. It is available immediately on all nodes, workers and edges.'),
      h('form', { class: 'stack narrow', onsubmit: submit },
        field('Name', input('name', { id: 'app-name', maxlength: 100, placeholder: 'Shop' }), 'A display name. You can change it later.'),
        h('details', {}, h('summary', {}, 'Reuse the ID, key and secret from another server'),
          h('div', { class: 'stack' },
            field('ID', input('id'), 'Empty fields are generated.'),
            field('Key', input('key')),
            field('Secret', input('secret', { type: 'password', autocomplete: 'new-password' })))),
        problems(reasons),
        h('p', {}, h('button', { 'aria-disabled': isBusy }, 'Add the app'))))
  }

  draw()
  queueMicrotask(() => document.getElementById('app-name')?.focus()) // after the frame has focused the view
}
