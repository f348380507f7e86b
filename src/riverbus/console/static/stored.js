// What the views of keys share: how values of any bytes are shown, and how an answer is read once.

import { h } from './dom.js'
import { bytes, many } from './figures.js'
import { payload } from './message.js'
import { blank, escaped } from './names.js'
import { hex, readable } from './text.js'

export const TYPES = { string: 'string', hash: 'hash', set: 'set', zset: 'sorted set', list: 'list', stream: 'stream' }
const UNITS = { hash: ['field'], set: ['member'], zset: ['member'], list: ['element'], stream: ['entry', 'entries'] }
export const SCAN_PAGE = 100
const REQUESTS_MAX = 20 // for one page: then the user decides whether the search goes on

export const length = ({ type, length: size }) => (type === 'string' ? bytes(size) : many(size, ...UNITS[type]))

export const fact = (label, ...value) => h('div', {}, h('dt', {}, label), h('dd', {}, value))

const bytesOf = (digits) => (digits.match(/../g) ?? []).map((pair) => parseInt(pair, 16))
const isAscii = (byte) => byte >= 32 && byte < 127

/** A value of the node (`text` or `hex`) as a run of text. */
export function inline({ text, hex: digits }) {
  if (text !== undefined) return readable(text) || blank()
  return escaped(bytesOf(digits).map((byte) => (byte === 92 ? '\\\\' : isAscii(byte) ? String.fromCharCode(byte) : `\\x${hex(byte)}`)).join(''))
}

/** The name of a field, which is shown exactly. */
export const fieldName = (field) => (field.text === undefined ? inline(field) : field.text ? escaped(field.text) : blank())

/** One of many on a page. */
export const small = (value) => (/^\s*[{["]/.test(value.text ?? '') ? payload(value.text) : h('div', { class: 'stored', tabindex: 0 }, inline(value)))

/** The only one on a page. Binary data is a dump, whose offsets begin at `start`. */
export function large({ text, hex: digits }, start = 0) {
  if (text !== undefined) return text ? payload(text) : h('p', {}, blank())
  const width = matchMedia('(max-width: 44rem)').matches ? 8 : 16
  const lines = digits.match(new RegExp(`.{1,${2 * width}}`, 'g')).map(bytesOf)
  return h('pre', { class: 'payload dump', tabindex: 0 }, lines.map((line, at) => [
    h('span', { class: 'soft' }, hex(start + at * width, 7)),
    `  ${line.map((byte) => hex(byte)).join(' ').padEnd(3 * width)} `,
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
