// Shows a name that a client or an operator has chosen: that of a key, channel, group, consumer, client, user or app.

import { h } from './dom.js'
import { HIDDEN, escapeLine } from './text.js'

const NAME_SHOWN = 300
const ESCAPES = new RegExp(String.raw`((?:\\\\|\\x[0-9a-f]{2}|${HIDDEN})+)`, 'u')

/** Marks the node's escapes in a text, and escapes hidden characters in the same way. */
export const escaped = (text) => text.split(ESCAPES).map((part, at) => (at % 2 ? h('span', { class: 'byte' }, escapeLine(part)) : part))

export const blank = () => h('i', { class: 'soft' }, 'empty')

/** The name is isolated, so that right-to-left letters in it do not reorder the words around it. */
export function name(text) {
  const characters = [...text]
  return text === '' ? blank()
    : h('bdi', { dir: 'ltr' }, escaped(characters.slice(0, NAME_SHOWN).join('')), characters.length > NAME_SHOWN && h('span', { class: 'soft' }, ' …'))
}
