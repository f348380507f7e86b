// Elements from plain objects, by Preact. `render` changes what is there in place, so that a page that is drawn anew each
// second keeps its focus, its scroll positions and what somebody has selected. docs/develop/console.md has the pitfalls.
//
// Whatever a client has said reaches the page as text: the console reads no HTML, and its policy forbids it.

import { h as element } from './preact.mjs'
import { escapeText } from './text.js'

export { Fragment, render } from './preact.mjs'

const visible = (child) => (typeof child === 'string' ? escapeText(child) : Array.isArray(child) ? child.map(visible) : child)

/** Hidden characters are escaped in all text, because the node's sentences also contain users' names and data. */
export const h = (type, properties, ...children) => element(type, properties, ...children.map(visible))
