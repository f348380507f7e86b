// Makes users' text readable, and keeps it from posing as other text.

// Characters that can't be seen, or that change the order of others. Joiners stay, for emoji and scripts that need them.
export const HIDDEN = String.raw`(?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]`
const HIDDEN_IN_LINE = new RegExp(HIDDEN, 'gu')
const HIDDEN_IN_TEXT = new RegExp(String.raw`(?![\t\n]|\r\n)${HIDDEN}`, 'gu')
export const TOKENS = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g // of valid JSON
const STRINGS = /"([^"\\]*(?:\\.[^"\\]*)*)("|\\?$)/gs
const NESTING_MAX = 3 // of JSON in JSON strings: each level doubles the backslashes

export const hex = (number, digits = 2) => number.toString(16).padStart(digits, '0')
const asBytes = (character) => [...new TextEncoder().encode(character)].map((byte) => `\\x${hex(byte)}`).join('')
const asJson = (character) => character.split('').map((unit) => `\\u${hex(unit.charCodeAt(0), 4)}`).join('')

/** Escapes hidden characters as the node escapes bytes, so that the result can be typed into a search or a form. */
export const escapeLine = (text) => text.replace(HIDDEN_IN_LINE, asBytes)

/** As `escapeLine`, but keeps tabs and line breaks. */
export const escapeText = (text) => text.replace(HIDDEN_IN_TEXT, asBytes)

/**
 * Decodes the escapes in the strings of a JSON text, so that `"Garc\u00eda"` becomes `"García"`. Hidden characters are
 * escaped instead. Nothing else changes, so numbers, the order of keys and repeated keys stay as they were written.
 *
 * The text may be cut, and its strings may contain JSON themselves. A text that does not begin like JSON is left alone.
 */
export function readable(text, nesting = 0) {
  if (nesting > NESTING_MAX || !/^\s*[{["]/.test(text)) return text
  return text.replace(STRINGS, (string, content, end) => {
    const isCut = end !== '"'
    let value
    try {
      value = JSON.parse(`"${isCut ? withoutCutEscape(content) : content}"`)
    } catch {
      return string
    }
    const written = JSON.stringify(readable(value, nesting + 1)).replace(HIDDEN_IN_LINE, asJson)
    return isCut ? written.slice(0, -1) : written
  })
}

const withoutCutEscape = (content) => content.replace(/\\u[\da-f]{0,3}$|(\\.)/gis, '$1')
