// An app's settings as a form. Only the edited settings are sent, each with the value that the edit started from, so two
// operators don't undo each other's changes. The node checks all values. A setting that has no row in `GROUPS` is still
// shown, under its name.

import { Refused, post } from './api.js'
import { editsOf, listOf, textOf } from './app-edits.js'
import { appPath, confirmed, field, problems, readOnly, titleOf } from './app-parts.js'
import { h } from './dom.js'
import { link } from './page.js'
import { escapeLine } from './text.js'

const GROUPS = {
  General: {
    name: ['Name'],
    origins: ['Allowed origins', 'comma-separated, such as https://*.example.com; empty allows all origins'],
    native_clients: ['Allow clients that are not browsers', 'these clients send no Origin header'],
    client_events: ['Clients may send events to each other'],
    open_history: ['Channels with open history', 'private and presence channels whose subscribers may also read events from before they subscribed, such as presence-room.*'],
    subscription_count: ['Send the subscriber count to clients'],
  },
  Limits: {
    connections: ['Connections', 'per node; 0 means no limit'],
    connections_per_second: ['New connections per second', 'per address and node; 0 means no limit'],
    channels_per_connection: ['Channels per connection'],
    events_per_second: ['Events per second', 'per node; 0 means no limit'],
    client_events_per_second: ['Client events per second', 'per client; 0 means no limit'],
    data: ['Event size'],
    storage: ['Stored data', 'history, streams and keys, such as 1GiB; 0 means no limit'],
  },
  History: {
    history_count: ['Events per channel', 'empty means the cluster’s default'],
    history_age: ['Keep events for', 'such as 1h; empty means the cluster’s default'],
    history_bytes: ['Size per channel', 'such as 1MiB; empty means the cluster’s default'],
  },
  Presence: {
    members: ['Members per channel'],
    member_bytes: ['Member size'],
    grace: ['Grace period', 'how long a member stays after its last connection closes'],
  },
  Streams: {
    stream_prefix: ['Key prefix'],
    stream_ttl: ['Lifetime', 'such as 7d; empty means that streams never expire'],
    stream_idle: ['Abandon when idle for', 'such as 5m, for streams without a writer; empty means never'],
    stream_bytes: ['Stream size'],
  },
  Tokens: {
    tokens: ['Identity provider', 'JSON with jwks, issuer, audience, rights and info; empty means none'],
    ban_waits: ['A ban waits until new tokens are valid', 'this takes up to a second'],
    stream_shares: ['Apply stream quotas per user', 'otherwise one user can use all memory and disk space that the app has'],
  },
}
const WEBHOOK = {
  url: ['URL', 'credentials and query parameters are shown as ***, and are preserved unless you edit the URL'],
  events: ['Events', 'such as member_*, client_event'],
  channels: ['Channels', 'a glob pattern'],
  batch: ['Events per request'],
  concurrency: ['Concurrent requests', 'up to 256'],
  retry: ['Retry for'],
}
const NEW_WEBHOOK = { url: '', events: ['*'], channels: '*', batch: 1, concurrency: 16, retry: '5m' }
const PLACED = new Set(['id', 'key', 'prefix', 'enabled', 'webhooks', ...Object.values(GROUPS).flatMap(Object.keys)])

/** What the node gets for a typed value. `like` is a value of that setting. Null asks for the default. */
function stated(typed, like) {
  if (typeof typed !== 'string') return typed
  const text = typed.trim()
  if (!text) return null
  if (Array.isArray(like)) return listOf(text)
  return typeof like === 'number' && /^\d{1,15}$/.test(text) ? Number(text) : text
}

const statedWebhook = (hook) => Object.fromEntries(Object.entries(hook)
  .map(([name, typed]) => [name, stated(typed, NEW_WEBHOOK[name])]).filter(([, value]) => value !== null))

const CONFLICT = 'Nothing was saved, because a setting that you edited was changed by someone else. The form shows the saved value beside your edit. Check it, and save again.'

/** An input field shows its text unescaped. */
const invisible = (text) => escapeLine(text) !== text && h('span', { class: 'notice conflict' }, 'This value contains invisible characters: ', h('code', {}, escapeLine(text)))

const webhookText = (hook) => Object.keys(WEBHOOK).map((name) => `${name} ${textOf(hook[name])}`).join('; ')

export function settingsPart(page, shown) {
  const edits = editsOf(shown.id)
  let reasons = []
  let isBusy = false
  const ending = endingOf(page, shown)

  function edit(name, typed) {
    edits.change(name, typed, shown.app.settings)
    shown.draw()
  }

  async function save(event) {
    event.preventDefault()
    if (isBusy || !edits.names.length) return
    isBusy = true
    reasons = await page.reasons(() => send().catch(rebaseAfter))
    isBusy = false
    shown.draw()
  }

  async function send() {
    const sent = { ...edits.values }
    const changes = Object.entries(sent).map(([name, typed]) => [name, name === 'webhooks' ? typed.map(statedWebhook) : stated(typed, shown.app.settings[name])])
    const app = await post(appPath(shown.id), { ...Object.fromEntries(changes), expected: edits.originals })
    edits.saved(sent, app.settings)
    shown.update(app)
    confirmed('The settings were saved.', app)
  }

  /** If the edits were based on values that are no longer current, the next attempt is based on the current ones. */
  async function rebaseAfter(error) {
    const app = [400, 409].includes(error.status) && await page.attempt(() => page.ask(appPath(shown.id)))
    if (!app) throw error
    shown.update(app)
    const names = edits.rebase(app.settings)
    if (!names.length) throw error
    const isConflict = (reason) => error.status === 409 && names.some((name) => reason.startsWith(`${name}:`))
    throw new Refused(error.status, [CONFLICT, ...error.reasons.filter((reason) => !isConflict(reason))], true)
  }

  const conflict = (name, describe = (value) => h('code', {}, textOf(value) || 'empty')) => edits.hasConflict(name, shown.app.settings)
    && h('span', { class: 'notice conflict' }, 'Someone else has saved: ', describe(shown.app.settings[name]))

  /** `name` is the setting's path, as the node's reasons begin with it. */
  function control(name, words, value, change) {
    const [label, hint] = words
    const isWrong = reasons.some((reason) => reason.startsWith(`${name}:`) || reason.startsWith(`${name}.`))
    const help = [h('code', {}, name.split('.').at(-1)), hint && `: ${hint}`, conflict(name), invisible(textOf(value))]
    if (typeof value === 'boolean') {
      return h('label', { class: 'switch' }, h('input', { type: 'checkbox', name, checked: value, onchange: (event) => change(event.target.checked) }),
        h('span', {}, label, h('small', {}, help)))
    }
    return field(label, h('input', { name, value: textOf(value), 'aria-invalid': isWrong,
      autocomplete: 'off', autocapitalize: 'off', spellcheck: false, oninput: (event) => change(event.target.value) }), help)
  }

  const webhooks = (hooks, canChange) => h('fieldset', { disabled: !canChange }, h('legend', {}, 'Webhooks'),
    h('div', { class: 'stack' },
      conflict('webhooks', (saved) => (saved.length ? saved.map((hook) => h('code', {}, webhookText(hook))) : 'no webhooks')),
      !hooks.length && h('p', { class: 'soft' }, 'This app has no webhooks. A webhook notifies your backend about occupied channels, members, client events, and stopped or abandoned answers.'),
      hooks.map((hook, at) => h('div', { class: 'panel controls hook' },
        Object.entries(WEBHOOK).map(([name, words]) =>
          control(`webhooks.${at}.${name}`, words, hook[name], (typed) => edit('webhooks', hooks.with(at, { ...hook, [name]: typed })))),
        canChange && h('button', { type: 'button', class: 'danger', 'aria-label': `Delete webhook ${at + 1}`, onclick: () => edit('webhooks', hooks.toSpliced(at, 1)) }, 'Delete'))),
      canChange && h('p', {}, h('button', { type: 'button', class: 'plain', onclick: ({ target: { form } }) => {
        edit('webhooks', [...hooks, { ...NEW_WEBHOOK }])
        form.elements[`webhooks.${hooks.length}.url`].focus()
      } }, 'Add a webhook'))))

  return () => {
    const { app } = shown
    if (!app) return null
    const values = { ...app.settings, ...edits.values }
    const canChange = app.source === 'command'
    const others = Object.fromEntries(Object.keys(values).filter((name) => !PLACED.has(name)).map((name) => [name, [name]]))
    const [general, ...rest] = Object.entries({ ...GROUPS, Other: others }).map(([title, rows]) => Object.keys(rows).length > 0
      && h('fieldset', { disabled: !canChange }, h('legend', {}, title), h('div', { class: `controls ${title.toLowerCase()}` },
        Object.entries(rows).map(([name, words]) => control(name, words, values[name], (typed) => edit(name, typed))))))
    return [
      readOnly(app),
      h('form', { class: 'settings', onsubmit: save }, general, webhooks(values.webhooks, canChange), rest,
        edits.names.length > 0 && h('div', { class: 'unsaved' }, problems(reasons),
          h('button', {}, 'Save'), h('button', { type: 'button', class: 'plain', onclick: () => { edits.discard(); reasons = []; shown.draw() } }, 'Discard'),
          h('span', { class: 'soft' }, 'Empty fields are reset to their defaults.'))),
      canChange && ending(app),
    ]
  }
}

/** Disabling and removing. The function that it returns draws them. */
function endingOf(page, shown) {
  let typed = ''
  let reasons = []

  async function attempt(act) {
    reasons = await page.reasons(act)
    shown.draw()
  }
  const toggle = (app) => (!app.enabled || confirm(`Disable ${escapeLine(titleOf(app))}? Its clients will be disconnected.`)) && attempt(async () => {
    const changed = await post(appPath(app.id), { enabled: !app.enabled })
    shown.update(changed)
    confirmed(`The app is ${changed.enabled ? 'enabled' : 'disabled'}.`, changed)
  })
  function remove(event) {
    event.preventDefault()
    attempt(async () => {
      confirmed('The app was removed.', await post(appPath(shown.id, '/remove'), {}))
      editsOf(shown.id).discard()
      location.hash = link('apps')
    })
  }

  return (app) => h('section', { class: 'ending' },
    h('div', { class: 'panel stack' }, h('h2', {}, app.enabled ? 'Disable' : 'Enable'),
      h('p', { class: 'soft' }, 'A disabled app rejects its clients and its backend. Its settings and data are kept.'),
      h('p', {}, h('button', { type: 'button', class: app.enabled ? 'danger' : null, onclick: () => toggle(app) }, app.enabled ? 'Disable the app' : 'Enable the app'))),
    h('form', { class: 'panel stack', onsubmit: remove }, h('h2', {}, 'Remove'),
      h('p', { class: 'soft' }, 'Removing the app disconnects its clients and cannot be undone. Its data is kept, and its ID can never be used again. Type ', h('code', {}, app.id), ' to confirm.'),
      h('div', { class: 'search' },
        h('input', { name: 'confirmation', value: typed, 'aria-label': 'The app’s ID, to confirm', autocomplete: 'off', oninput: (event) => { typed = event.target.value; shown.draw() } }),
        h('button', { class: 'danger', disabled: typed.trim() !== app.id }, 'Remove the app'))),
    problems(reasons))
}
