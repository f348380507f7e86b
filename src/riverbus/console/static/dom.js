// Elements from plain objects, by Preact. `render` changes what is there in place, so that a page that is drawn anew each
// second keeps its focus, its scroll positions and what somebody has selected. docs/develop/console.md has the pitfalls.
//
// Whatever a client has said reaches the page as text: the console reads no HTML, and its policy forbids it.

export { Fragment, h, render } from './preact.mjs'
