// One message: what it says, and what became of it.

import { copyButton } from './copy.js'
import { h } from './dom.js'
import { after, bytes, timeOrId } from './figures.js'
import { absent, isReliable } from './freshness.js'
import { timeline } from './timeline.js'
import { name } from './names.js'
import { link } from './page.js'
import { TOKENS, readable } from './text.js'

export function message(page) {
  const { channel, id } = page.given
  if (!channel || !/^\d+-\d+$/.test(id ?? '')) return page.draw(h('p', {}, 'This URL does not identify a message.'))
  const view = { message: undefined, history: null, timeline: null }

  function draw() {
    const { message: found } = view
    page.draw(
      h('p', { class: 'path' }, h('a', { href: link('channels') }, 'Channels'), ' / ', h('a', { href: link('channel', { channel, before: after(id) }) }, name(channel))),
      h('h1', {}, timeOrId(id)),
      h('p', { class: 'soft' }, h('code', {}, id), found && `, ${bytes(found.bytes)}, by ${{ publish: 'PUBLISH', spublish: 'SPUBLISH', xadd: 'XADD' }[found.kind]}`),
      found === null && h('p', {}, absent(view.history, 'This message is no longer retained, or never existed in this channel.')),
      found && h('section', {},
        h('div', { class: 'head' }, h('h2', {}, 'Content'), found.fields ? null : copyButton(found.text, 'the message')),
        found.fields
          ? h('dl', { class: 'fields' }, found.fields.map(([field, value]) => [h('dt', {}, name(field)), h('dd', {}, payload(value))]))
          : payload(found.text),
        !found.fields && eventData(found.text),
        found.is_cut && h('p', { class: 'soft' }, 'Only the beginning of the message is shown.')),
      view.timeline && h('section', {}, h('h2', {}, 'Timeline'), timeline(view.timeline)))
  }

  page.every(2000, async () => { // until the node has a current answer: it has none during an election
    if (view.history && isReliable(view.history)) return
    view.history = await page.ask('api/history', { channel, before: after(id), limit: 1 })
    const { messages } = view.history
    view.message = messages[0]?.id === id ? messages[0] : null
    draw()
  })
  page.every(2000, async () => { // a node may be late, and a subscriber may be slow
    if (view.timeline?.is_settled) return
    view.timeline = await page.ask('api/explain', { channel, id })
    draw()
  }, 3)
  draw()
}

/** A backend's event has its data as a string, in which JSON is escaped. */
function eventData(text) {
  try {
    const { event, data } = JSON.parse(text)
    return typeof event === 'string' && typeof data === 'string' && /^\s*[{[]/.test(data) && [h('h3', {}, 'Event data'), payload(data)]
  } catch {
    return null
  }
}

const DEPTH_SHOWN = 40

/** JSON is shown in lines, with colours; all else as it is. If escapes were decoded, the original can be unfolded. */
export function payload(text) {
  let isJson = /^\s*[{[]/.test(text)
  try {
    if (isJson) JSON.parse(text)
  } catch {
    isJson = false
  }
  const decoded = readable(text)
  return [
    h('pre', { class: 'payload', tabindex: 0 }, isJson ? inLines(decoded.match(TOKENS)) : decoded),
    decoded !== text && h('details', { class: 'original' }, h('summary', {}, 'Original text'), h('pre', { class: 'payload', tabindex: 0 }, text)),
  ]
}

/** Made of the text itself: a number that JavaScript would round stays as it is. */
function inLines(tokens) {
  const parts = []
  let depth = 0
  const newLine = () => `\n${'  '.repeat(Math.min(depth, DEPTH_SHOWN))}`
  tokens.forEach((token, at) => {
    const next = tokens[at + 1]
    if (token === '{' || token === '[') {
      depth++
      parts.push(token, next === '}' || next === ']' ? '' : newLine())
    } else if (token === '}' || token === ']') {
      depth--
      parts.push(tokens[at - 1] === '{' || tokens[at - 1] === '[' ? '' : newLine(), token)
    } else if (token === ',') parts.push(token, newLine())
    else if (token === ':') parts.push(': ')
    else parts.push(h('span', { class: next === ':' ? 'key' : token.startsWith('"') ? 'text' : 'value' }, token))
  })
  return parts
}
