// An app's live log. Kinds are filtered here, so that choosing one loses nothing. A user, socket, channel or stream is
// filtered by the nodes, before their limits apply: that is how one client is followed in a busy app.

import { foldOf, folded } from './app-answer.js'
import { appLink, appPath, empty, withValues } from './app-parts.js'
import { KINDS, recordRow } from './app-record.js'
import { eventForm } from './app-send.js'
import { h } from './dom.js'
import { count, duration, many, processNames, time } from './figures.js'
import { name } from './names.js'

const KEPT_OF_A_KIND = 200 // so a flood of events pushes out no refusal
const SHOWN = 200
const SOCKET_ID = /^\d+\.\d+$/
const SUBJECTS = { socket_id: 'socket', user: 'user or member', channel: 'channel', stream: 'stream' }

export class Log {
  rows = [] // { key, fold, record, isOpen }, the oldest first
  next = ''
  added = 0
  leftOut = 0
  lapse = null // { at, processes }
  isLive = false

  /** Polls for as long as this page lasts. */
  follow(page, id, subject, draw) {
    page.every(1000, async () => {
      const answer = await page.attempt(() => page.ask(appPath(id, '/log'), withValues({ ...subject, after: this.next }), this))
      if (page.signal.aborted) return // the next page has the cursor
      if (answer) this.take(answer)
      this.isLive = Boolean(answer)
      draw()
    })
  }

  add(records) {
    const rows = new Map(this.rows.map((row) => [row.fold ?? row.key, row]))
    for (const record of records) {
      const fold = foldOf(record)
      const before = rows.get(fold) // it is replaced and not changed, because a paused log still shows it
      const key = before?.key ?? ++this.added
      rows.set(fold ?? key, { key, fold, record: fold ? folded(before?.record, record) : record, isOpen: before?.isOpen ?? false })
    }
    const all = [...rows.values()]
    const counts = {}
    this.rows = all.sort((one, other) => one.record.at_ms - other.record.at_ms).reverse()
      .filter(({ record: { kind } }) => (counts[kind] = (counts[kind] ?? 0) + 1) <= KEPT_OF_A_KIND).reverse()
  }

  take({ records, next, left_out: leftOut, lapsed }) {
    this.add(records)
    this.next = next
    this.leftOut += leftOut
    if (lapsed.length) this.lapse = { at: Date.now(), processes: lapsed }
  }

  clear() {
    Object.assign(this, { rows: [], leftOut: 0, lapse: null })
  }

  /** A log for a filter begins with what this one has of it. The nodes send the refusals again. */
  narrowed({ socket_id: socket, user, channel, stream }) {
    const log = new Log()
    log.added = this.added
    log.rows = this.rows.filter(({ record: it }) => it.kind !== 'refusal'
      && (!socket || it.socket_id === socket) && (!user || it.user === user || it.member === user) && (!channel || it.channel === channel)
      && (!stream || it.stream === stream)).map((row) => ({ ...row, isOpen: false }))
    return log
  }
}

export function logPart(page, shown) {
  const { id, draw, log: whole, draft } = shown
  const subject = withValues(Object.fromEntries(Object.keys(SUBJECTS).map((name) => [name, page.given[name]])))
  const isNarrowed = Object.keys(subject).length > 0
  const log = isNarrowed ? whole.narrowed(subject) : whole
  if (isNarrowed) log.follow(page, id, subject, draw)
  const form = eventForm(page, id, draft, draw)
  let kind = Object.hasOwn(KINDS, page.given.kind ?? '') ? page.given.kind : ''
  let paused = null // { rows, added } of that moment; the log goes on behind it
  let failures = null // of webhooks. Their retries may be far apart, so the log alone would not show them
  page.every(3000, async () => {
    const { nodes } = await page.ask('api/status')
    failures = webhookFailures(Object.values(nodes).flatMap((node) => node.webhooks?.[id]?.failures ?? []))
    draw()
  })

  const doing = (act) => () => { act(); draw() }
  const pause = doing(() => { paused = paused ? null : { rows: log.rows, added: log.added } })
  const clear = doing(() => { log.clear(); paused &&= { rows: [], added: log.added } })
  const choose = (name) => doing(() => { kind = name; page.remember(withValues({ id, ...subject, kind })) })

  /** Only on Enter: each filter is a watch at every process, and their number is limited. */
  function follow(event) {
    event.preventDefault()
    const text = event.target.elements.who.value.trim()
    location.hash = appLink(id, { channel: subject.channel, stream: subject.stream, kind, [SOCKET_ID.test(text) ? 'socket_id' : 'user']: text })
  }

  return () => {
    const rows = paused?.rows ?? log.rows
    const fitting = rows.filter((row) => !kind || KINDS[kind].includes(row.record.kind))
    const state = paused ? `Paused, ${count(log.added - paused.added)} new` : log.isLive ? 'Live' : 'Waiting'
    const isUnused = !isNarrowed && shown.app?.connections === 0 && failures?.length === 0
    return [
      h('div', { class: 'tools' },
        h('form', { role: 'search', onsubmit: follow },
          h('input', { id: 'search', name: 'who', type: 'search', placeholder: 'Follow a user, member or socket ID', 'aria-label': 'Follow a user, member or socket ID',
            maxlength: 200, autocomplete: 'off', spellcheck: false, enterkeyhint: 'search' })),
        h('span', { class: `state ${state === 'Live' ? 'live' : ''}` }, state),
        h('button', { type: 'button', class: 'plain', onclick: pause }, paused ? 'Resume' : 'Pause'),
        h('button', { type: 'button', class: 'plain', onclick: clear }, 'Clear'),
        h('button', { type: 'button', class: 'plain', 'aria-expanded': draft.isOpen, onclick: doing(() => { draft.isOpen = !draft.isOpen }) }, 'Send an event')),
      draft.isOpen && form(log.rows.map((row) => row.record.channel)),
      chips(rows, kind, choose),
      isNarrowed && h('p', { class: 'soft only' }, 'Only ', Object.entries(subject).map(([field, value], at) => [at > 0 && ' and ', `${SUBJECTS[field]} `, h('code', {}, name(value))]),
        '. ', h('a', { href: appLink(id, { kind }) }, 'Show all')),
      failures,
      omissions(log),
      h('div', { class: 'rows log' }, fitting.slice(-SHOWN).reverse().map((row) => recordRow(row, id, draw))),
      fitting.length >= SHOWN && h('p', { class: 'soft' }, `These are the newest ${SHOWN}.${kind ? '' : ' Choose a kind to see older ones.'}`),
      !fitting.length && (log.isLive || paused) && nothing(id, rows.length > 0, paused, isUnused),
    ]
  }
}

const chips = (rows, chosen, choose) => h('div', { class: 'chips', role: 'group', 'aria-label': 'Kinds of records' }, ['', ...Object.keys(KINDS)].map((name) => {
  const number = name ? rows.filter((row) => KINDS[name].includes(row.record.kind)).length : 0
  return h('button', { type: 'button', class: name === 'refusals' && number ? 'bad' : null, 'aria-pressed': name === chosen, onclick: choose(name) },
    name || 'all', number > 0 && h('b', {}, ` ${number}${number >= KEPT_OF_A_KIND ? '+' : ''}`))
}))

const omissions = ({ leftOut, lapse }) => [
  leftOut > 0 && h('p', { class: 'notice' }, `${many(leftOut, 'record was', 'records were')} left out because too many arrived at once. Follow a single user, socket, channel or stream to see all of its records.`),
  lapse && h('p', { class: 'notice' }, `Records before ${time(lapse.at, false)} may be missing from ${processNames(lapse.processes)}. `,
    'Recording stops soon after you leave or hide this page, so keep it open in a separate window.'),
]

// Each leader of a shard reports its own part of a webhook's events.
const webhookFailures = (reports) => [...Map.groupBy(reports, ({ url }) => url)].map(([url, parts]) => {
  const total = (field) => parts.reduce((sum, part) => sum + (part[field] ?? 0), 0)
  const { last_error: error, is_failing: isFailing } = parts.find((part) => part.is_failing) ?? parts[0]
  const oldest = Math.max(...parts.map((part) => part.oldest_ms ?? 0))
  return h('p', { class: 'notice refused' },
    `The webhook ${url} ${isFailing ? 'is failing' : 'has failed'}${error && `: ${error}`}.`,
    total('waiting') > 0 && ` ${many(total('waiting'), 'event is', 'events are')} waiting, the oldest for ${duration(oldest)}.`,
    total('dropped') > 0 && ` ${many(total('dropped'), 'event was', 'events were')} dropped.`)
})

function nothing(id, hasOthers, paused, isUnused) {
  if (paused) return empty('The log is paused', 'Resume it to see new records.')
  if (hasOthers) return empty('Nothing of this kind yet', 'Choose “all” to see the other records.')
  return empty('Waiting for activity', 'Apart from refusals, the log records only what happens while it is open. Keep it visible, and reload your page or send an event.',
    isUnused && [' If your page does not connect, check ', h('a', { href: appLink(id, { part: 'setup' }) }, 'its host and port'), '.'])
}
