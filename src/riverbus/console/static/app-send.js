// The form that sends an event as the app's backend would. The data is sent as it was typed.

import { post } from './api.js'
import { appPath, field, problems } from './app-parts.js'
import { h } from './dom.js'
import { say } from './page.js'

/** `draft` keeps what was typed. The function that it returns draws the form, and suggests the channels that it gets. */
export function eventForm(page, id, draft, draw) {
  let reasons = []
  let isBusy = false
  draft.channel = page.given.channel ?? draft.channel

  async function send(event) {
    event.preventDefault()
    if (isBusy) return
    isBusy = true
    say('')
    draw()
    reasons = await page.reasons(async () => {
      await post(appPath(id, '/events'), { channel: draft.channel.trim(), name: draft.name.trim(), data: draft.data || '{}' })
      say('The event was sent.')
    })
    isBusy = false
    draw()
  }

  const bound = (name) => ({ name, value: draft[name] ?? '', autocomplete: 'off', autocapitalize: 'off', spellcheck: false,
    oninput: (event) => { draft[name] = event.target.value; draw() } })
  const submitOnEnter = (event) => { if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) event.target.form.requestSubmit() }
  return (channels) => h('form', { class: 'panel send', 'aria-label': 'Send an event', onsubmit: send },
    field('Channel', h('input', { ...bound('channel'), required: true, list: 'channels-seen', placeholder: 'private-orders' })),
    field('Event', h('input', { ...bound('name'), required: true, placeholder: 'App\\Events\\OrderShipped' })),
    field('Data', h('textarea', { ...bound('data'), rows: 2, placeholder: '{}', onkeydown: submitOnEnter }),
      isJson(draft.data || '{}') ? 'JSON, or any text.' : 'This is not JSON, so clients receive it as text.'),
    h('button', { 'aria-disabled': isBusy }, 'Send'),
    problems(reasons),
    h('datalist', { id: 'channels-seen' }, [...new Set(channels)].filter(Boolean).sort().map((value) => h('option', { key: value, value }))))
}

function isJson(text) {
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}
