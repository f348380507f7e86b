// The console: its frame, its addresses, and what all views share.
//
// A view is a function that gets a `page` and draws into it. It runs until another one is opened.

import { hasToken, takeToken, useToken } from './api.js'
import { apps } from './apps.js'
import { channel } from './channel.js'
import { channels } from './channels.js'
import { clients } from './clients.js'
import { cluster } from './cluster.js'
import { h, render } from './dom.js'
import { drops } from './drops.js'
import { groups } from './groups.js'
import { key } from './key.js'
import { keys } from './keys.js'
import { message } from './message.js'
import { oneApp } from './one-app.js'
import { Page, link, say } from './page.js'
import * as pulse from './pulse.js'

const VIEWS = { cluster, apps, app: oneApp, channels, channel, message, keys, key, clients, groups, drops }
const TABS = { cluster: 'Cluster', apps: 'Apps', channels: 'Channels', keys: 'Keys', clients: 'Clients', groups: 'Groups', drops: 'Drops' }
const PART_OF = { app: 'apps', channel: 'channels', message: 'channels', key: 'keys' }
const OPEN = new Set(['cluster', 'drops']) // for those who may read, and are no operators
const THEMES = ['auto', 'light', 'dark']

const $ = (id) => document.getElementById(id)
let rights = null
let page = null

// --- the frame ---------------------------------------------------------------------------------------------------------

function frame() {
  const here = page ? PART_OF[page.view] ?? page.view : null
  const theme = localStorage.getItem('riverbus-theme') ?? 'auto'
  document.documentElement.dataset.theme = theme
  const next = THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length]
  render([
    h('a', { class: 'brand', href: '#/' }, wave(), 'Riverbus'),
    h('nav', { 'aria-label': 'Views' }, Object.entries(TABS).map(([view, name]) =>
      h('a', { href: link(view), 'aria-current': view === here ? 'page' : null }, name))),
    h('form', { class: 'find', role: 'search', hidden: !rights?.may_operate || here === 'channels', onsubmit: find },
      h('input', { id: 'find', type: 'search', placeholder: 'Find a channel', 'aria-label': 'Find a channel', 'aria-keyshortcuts': '/', autocomplete: 'off', spellcheck: false }),
      h('kbd', { 'aria-hidden': 'true' }, '/')),
    h('button', { class: 'quiet theme', type: 'button', title: `Theme: ${theme}`, 'aria-label': `Theme: ${theme}. Change to ${next}`,
      onclick: () => { localStorage.setItem('riverbus-theme', next); frame() } }, { auto: '◐', light: '○', dark: '●' }[theme]),
    hasToken() && h('button', { class: 'quiet', type: 'button', onclick: () => { useToken(null); start() } }, 'Sign out'),
  ], $('top'))
}

const wave = () => h('svg', { viewBox: '0 0 32 32', width: 26, height: 26, 'aria-hidden': 'true', class: 'wave' },
  [9, 17, 25].map((y, at) => h('path', { class: `w${at}`, d: `M3 ${y}c4.5-4 8.5-4 13 0s8.5 4 13 0` })))

function find(event) {
  event.preventDefault()
  const field = event.target.elements.find
  location.hash = link('channels', { match: field.value.trim() })
  field.value = ''
}

document.addEventListener('keydown', (event) => {
  const target = /** @type {HTMLElement} */ (event.target)
  const isTyping = /^(INPUT|TEXTAREA|SELECT)$/.test(target.tagName)
  if (event.key === 'Escape' && isTyping) target.blur()
  if (target.id === 'search') moveAmongRows(event)
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return
  if (event.key === '/' && rights?.may_operate) {
    event.preventDefault()
    ;($('search') ?? $('find')).focus()
  }
  moveAmongRows(event)
})

// The second click of a double click, or a held Enter key, would repeat an action or hit the button that has replaced it.
function ignore(event) {
  event.preventDefault()
  event.stopPropagation()
}
$('view').addEventListener('click', (event) => {
  if (event.detail > 1 && /** @type {Element} */ (event.target).closest('button')) ignore(event)
}, { capture: true })
$('view').addEventListener('keydown', (event) => {
  const isNewLine = event.target instanceof HTMLTextAreaElement && !event.ctrlKey && !event.metaKey
  if (event.repeat && event.key === 'Enter' && !isNewLine) ignore(event)
}, { capture: true })

/** Up and down, from the search field into the list and through it. */
function moveAmongRows(event) {
  const stops = [$('search'), ...document.querySelectorAll('a.row, summary.row')].filter(Boolean)
  const at = stops.indexOf(document.activeElement)
  const next = stops[at + { ArrowDown: 1, ArrowUp: -1 }[event.key]]
  if (at < 0 || !(next instanceof HTMLElement)) return
  event.preventDefault()
  next.focus()
}

// --- who may see what --------------------------------------------------------------------------------------------------

function locked(needsOperator) {
  const enter = (event) => {
    event.preventDefault()
    useToken(event.target.elements.token.value.trim())
    start(true)
  }
  return h('section', { class: 'locked' },
    h('h1', {}, needsOperator ? 'Operator access required' : 'Sign in to this node'),
    h('p', {}, needsOperator
      ? 'You need the operator token to view apps, messages and clients.'
      : 'You need this node’s token to view its status.'),
    needsOperator && !rights.has_operators
      ? h('p', {}, 'This node has no operator token. To open the console, run ', h('code', {}, 'riverbus console --data DIRECTORY'), ' on the node’s machine. Alternatively, set ',
        h('code', {}, 'admin.operator_token'), ' in the node’s configuration and restart the node.')
      : h('form', { onsubmit: enter },
        h('label', {}, needsOperator ? 'Operator token' : 'Token',
          h('input', { name: 'token', type: 'password', autocomplete: 'off', required: true })),
        h('button', {}, 'Sign in')))
}

/** Shows an empty page until the node has said what this token may do. */
function start(isNew = false) {
  rights = null
  page?.end()
  page = new Page(null, {}, rights, start)
  frame()
  page.every(1000, async () => {
    rights = await page.ask('api/rights')
    if (isNew && !rights.may_read) say('The node does not accept this token.')
    if (isNew && rights.may_read && !rights.may_operate) say('This token can only view status and metrics.')
    open()
  })
}

function open() {
  const [, name, query] = /^#\/(\w*)\??(.*)$/.exec(location.hash) ?? [null, '', '']
  const view = Object.hasOwn(VIEWS, name) ? name : 'cluster'
  page?.end()
  page = new Page(view, Object.fromEntries(new URLSearchParams(query)), rights, start)
  frame()
  document.title = `${TABS[PART_OF[view] ?? view]} · Riverbus`
  if (!rights.may_read || (!rights.may_operate && !OPEN.has(view))) {
    page.draw(locked(rights.may_read))
    return
  }
  page.every(1000, () => pulse.poll(page)) // so every view notices a node that does not respond
  VIEWS[view](page)
}

window.addEventListener('hashchange', () => {
  if (location.hash.startsWith('#token=')) {
    takeToken()
    start()
  } else if (rights) {
    open()
    scrollTo(0, 0)
    $('view').focus({ preventScroll: true })
  }
})
takeToken()
start()
