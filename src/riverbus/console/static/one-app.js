// One app: its heading, and one of its parts. The log needs no majority, so no part waits for the heading.
// The log is followed in all parts, so that a look at the settings leaves no gap in it.
//
// A part is a function that gets the page and a `Shown`, starts its polls, and returns a function that draws it.

import { Refused } from './api.js'
import { channelsPart, connectionsPart } from './app-clients.js'
import { editsOf } from './app-edits.js'
import { Log, logPart } from './app-log.js'
import { SOURCES, appLink, appPath, empty, titleOf } from './app-parts.js'
import { settingsPart } from './app-settings.js'
import { setupPart } from './app-setup.js'
import { streamsPart } from './app-streams.js'
import { h } from './dom.js'
import { many } from './figures.js'
import { name } from './names.js'
import { link } from './page.js'

/** @type {Map<string, [title: string, start: Function]>} */
const PARTS = new Map([
  ['', ['Log', logPart]],
  ['channels', ['Channels', channelsPart]],
  ['streams', ['Streams', streamsPart]],
  ['connections', ['Connections', connectionsPart]],
  ['setup', ['Setup', setupPart]],
  ['settings', ['Settings', settingsPart]],
])

/** What the console knows of an app. `app` is null until a node has answered. */
class Shown {
  app = null
  changes = 0 // an answer to a question from before the last change is outdated
  log = new Log()
  draft = { isOpen: false } // of the form that sends an event
  draw = null // that of the present page

  constructor(id, rights) {
    Object.assign(this, { id, rights })
  }

  /** Takes the answer to a change, without its secret. */
  update({ secret, ...app }) {
    this.changes++
    this.app = { ...this.app, ...app }
  }
}

let last = null // it outlives its page, for those who follow a link and come back

export function oneApp(page) {
  const { id = '' } = page.given
  const here = PARTS.has(page.given.part) ? page.given.part : ''
  const missing = () => page.draw(empty('There is no such app', 'It may have been removed. Choose one from ', h('a', { href: link('apps') }, 'the list'), '.'))
  if (!/^\w[\w.-]*$/.test(id)) return missing()

  if (last?.id !== id || last.rights !== page.rights) last = new Shown(id, page.rights)
  const shown = Object.assign(last, { draw })
  shown.log.isLive = false
  const part = PARTS.get(here)[1](page, shown)

  function draw() {
    const { app } = shown
    page.draw(
      h('div', { class: 'title' }, h('div', { class: 'crumbs' }, h('a', { href: link('apps') }, 'Apps'), h('h1', {}, app ? name(titleOf(app)) : `App ${id}`)),
        app && h('p', { class: 'soft' }, 'ID ', h('code', {}, id), h('span', { class: 'source' }, ` · ${SOURCES[app.source] ?? app.source}`), ' · ',
          app.enabled ? `${app.uncounted?.length ? 'at least ' : ''}${many(app.connections ?? 0, 'connection')}` : h('b', { class: 'bad' }, 'disabled'))),
      h('nav', { class: 'parts', 'aria-label': 'App sections' }, [...PARTS].map(([each, [title]]) =>
        h('a', { href: appLink(id, { part: each }), 'aria-current': each === here ? 'page' : null }, title,
          each === 'settings' && editsOf(id).names.length > 0 && ' (unsaved)'))),
      part())
  }

  async function poll() {
    const { changes } = shown
    try {
      const app = await page.ask(appPath(id))
      if (changes === shown.changes) shown.app = app
      draw()
    } catch (error) {
      if (!(error instanceof Refused) || error.status !== 404) throw error
      editsOf(id).discard()
      missing()
      page.end()
    }
  }

  draw()
  shown.log.follow(page, id, {}, draw)
  return page.every(2000, poll, 10)
}
