// A button that copies a text.

import { h } from './dom.js'
import { say } from './page.js'

export const copyButton = (text, what) =>
  h('button', { type: 'button', class: 'plain copy', 'aria-label': `Copy: ${what}`, onclick: () => copy(text) }, 'Copy')

async function copy(text) {
  const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false) || copyByCommand(text)
  say(isCopied ? 'Copied.' : 'The browser does not allow copying. Select the text instead.')
}

/** A page over plain HTTP has no `navigator.clipboard`, unless it is on localhost. */
function copyByCommand(text) {
  const give = (event) => {
    event.clipboardData.setData('text/plain', text)
    event.preventDefault()
  }
  document.addEventListener('copy', give)
  const isCopied = document.execCommand('copy')
  document.removeEventListener('copy', give)
  return isCopied
}
