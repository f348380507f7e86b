// Elements from plain objects. `render` changes what is there in place, so that a page that is drawn anew each second
// keeps its focus, its scroll positions and what somebody has selected.
//
// Whatever a client has said reaches the page as text: nothing here, or anywhere in the console, reads HTML.

const SVG = 'http://www.w3.org/2000/svg'
const DRAWN = new Set(['svg', 'g', 'path', 'line', 'circle', 'rect', 'text'])
const LIVE = new Set(['value', 'checked', 'disabled', 'hidden', 'open']) // what a user may have changed since
const given = new WeakMap() // an element -> the properties that it was drawn with

/** One element. `key` identifies it among its siblings when their order changes; properties that begin with `on` are functions. */
export function h(tag, properties, ...children) {
  return { tag, properties: properties ?? {}, children: whole(children) }
}

/** Make these the parent's children. One may also be an element that somebody else draws. */
export function render(parent, ...children) {
  fill(parent, whole(children))
}

const whole = (children) => children.flat(9).filter((child) => child !== null && child !== undefined && child !== false)

function fill(parent, wanted) {
  const keyed = new Map()
  for (const child of parent.childNodes) {
    const key = given.get(child)?.key
    if (key !== undefined) keyed.set(key, child)
  }
  let at = parent.firstChild
  for (const child of wanted) {
    const key = child.properties?.key
    const found = child instanceof Node ? child : key === undefined ? at : keyed.get(key)
    const fits = found && (found === child || isLike(found, child))
    const node = fits ? found : make(child)
    if (node === at) at = at.nextSibling
    else parent.insertBefore(node, at)
    if (node !== child) update(node, child)
  }
  while (at) {
    const next = at.nextSibling
    at.remove()
    at = next
  }
}

function isLike(node, child) {
  if (!child.tag) return node.nodeType === Node.TEXT_NODE
  return node.localName === child.tag && given.has(node) && given.get(node).key === child.properties.key
}

function make(child) {
  if (!child.tag) return document.createTextNode('')
  return DRAWN.has(child.tag) ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag)
}

function update(node, child) {
  if (!child.tag) {
    if (node.data !== String(child)) node.data = child
    return
  }
  const before = given.get(node) ?? {}
  const now = child.properties
  given.set(node, now)
  for (const name of Object.keys(before)) if (!(name in now)) set(node, name, null)
  for (const [name, value] of Object.entries(now)) {
    if (name === 'style') for (const [rule, wanted] of Object.entries(value)) node.style.setProperty(rule, wanted)
    else if (before[name] !== value || (LIVE.has(name) && node[name] !== value)) set(node, name, value)
  }
  fill(node, child.children)
  if (node.localName === 'select' && 'value' in now) node.value = now.value // its options are there only now
}

function set(node, name, value) {
  if (name === 'key' || name === 'style') return
  if (name.startsWith('on') || LIVE.has(name)) node[name] = value
  else if (value === null || value === undefined || value === false) node.removeAttribute(name)
  else node.setAttribute(name, value === true ? '' : value)
}
