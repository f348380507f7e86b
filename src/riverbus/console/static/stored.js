// What the views of keys share: how names and values of any bytes are shown, and how an answer is read once.

import { h } from './dom.js'
import { bytes, many } from './figures.js'
import { payload } from './message.js'

export const TYPES = { string: 'string', hash: 'hash', set: 'set', zset: 'sorted set', list: 'list', stream: 'stream' }
const UNITS = { hash: ['field'], set: ['member'], zset: ['member'], list: ['element'], stream: ['entry', 'entries'] }
export const SCAN_PAGE = 100
const REQUESTS_MAX = 20 // for one page: then the user decides whether the search goes on
const NAME_SHOWN = 300
// Characters that can't be seen, or that change the order of others. Joiners stay, for emoji and scripts that need them.
const HIDDEN = String.raw`(?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]`
const ESCAPES = new RegExp(String.raw`((?:\\\\|\\x[0-9a-f]{2}|${HIDDEN})+)`, 'u')

export const length = ({ type, length: size }) => (type === 'string' ? bytes(size) : many(size, ...UNITS[type]))

export const fact = (label, ...value) => h('div', {}, h('dt', {}, label), h('dd', {}, value))

const hex = (byte) => byte.toString(16).padStart(2, '0')
const bytesOf = (digits) => (digits.match(/../g) ?? []).map((pair) => parseInt(pair, 16))
const isAscii = (byte) => byte >= 32 && byte < 127
const escape = (text) => [...new TextEncoder().encode(text)].map((byte) => `\\x${hex(byte)}`).join('')

/** Text with the node's escapes. Hidden characters are escaped too, so what is shown can be typed into a search. */
const escaped = (text) => text.split(ESCAPES).map((part, at) =>
  (at % 2 ? h('span', { class: 'byte' }, part.replace(new RegExp(HIDDEN, 'gu'), escape)) : part))

const empty = () => h('i', { class: 'soft' }, 'empty')

export function name(text) {
  const characters = [...text]
  return text === '' ? empty() : [escaped(characters.slice(0, NAME_SHOWN).join('')), characters.length > NAME_SHOWN && h('span', { class: 'soft' }, ' …')]
}

/** A value of the node (`text` or `hex`) as a run of text. */
export function inline({ text, hex: digits }) {
  if (text !== undefined) return text || empty()
  return escaped(bytesOf(digits).map((byte) => (byte === 92 ? '\\\\' : isAscii(byte) ? String.fromCharCode(byte) : `\\x${hex(byte)}`)).join(''))
}

/** One of many on a page. */
export const small = (value) => (/^\s*[{[]/.test(value.text ?? '') ? payload(value.text) : h('div', { class: 'stored', tabindex: 0 }, inline(value)))

/** The only one on a page. Binary data is a dump, whose offsets begin at `start`. */
export function large({ text, hex: digits }, start = 0) {
  if (text !== undefined) return text ? payload(text) : h('p', {}, empty())
  const width = matchMedia('(max-width: 44rem)').matches ? 8 : 16
  const lines = digits.match(new RegExp(`.{1,${2 * width}}`, 'g')).map(bytesOf)
  return h('pre', { class: 'payload dump', tabindex: 0 }, lines.map((line, at) => [
    h('span', { class: 'soft' }, (start + at * width).toString(16).padStart(7, '0')),
    `  ${line.map(hex).join(' ').padEnd(3 * width)} `,
    h('span', { class: 'text' }, line.map((byte) => (isAscii(byte) ? String.fromCharCode(byte) : '·')).join('')),
    '\n']))
}

/** The node's answer, or `{ hasFailed }`. These views read only when their user asks them to. */
export const answerOf = async (page, path, given) => await page.attempt(() => page.ask(path, given)) ?? { hasFailed: true }

/** Fills one page of a scan. It yields each answer, with the `rows` that all answers so far had in this field. */
export async function* scan(page, path, given, field) {
  let rows = []
  let { cursor = '' } = given
  for (let left = REQUESTS_MAX; left > 0; left--) {
    const answer = await answerOf(page, path, { ...given, ...(cursor && { cursor }), limit: SCAN_PAGE - rows.length })
    rows = [...rows, ...answer[field] ?? []].sort((a, b) => (a.name < b.name ? -1 : 1))
    cursor = answer.next
    const isSearching = Boolean(cursor) && rows.length < SCAN_PAGE && left > 1
    yield { ...answer, rows, isSearching }
    if (!isSearching) return
  }
}
