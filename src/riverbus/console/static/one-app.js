// One app: its heading, and one of its parts. The log needs no majority, so no part waits for the heading.
//
// A part is a function that gets the page and a `Shown`, starts its polls, and returns a function that draws it.

import { Refused, ask } from './api.js'
import { channelsPart, connectionsPart } from './app-clients.js'
import { logPart } from './app-log.js'
import { SOURCES, appLink, appPath, empty, problems, titleOf } from './app-parts.js'
import { settingsPart } from './app-settings.js'
import { setupPart } from './app-setup.js'
import { h } from './dom.js'
import { many } from './figures.js'
import { link } from './page.js'

const PARTS = new Map([
  ['', ['Log', logPart]],
  ['channels', ['Channels', channelsPart]],
  ['connections', ['Connections', connectionsPart]],
  ['setup', ['Setup', setupPart]],
  ['settings', ['Settings', settingsPart]],
])

/** The app as the page knows it: `app` is null until a node has answered. */
class Shown {
  app = null
  changes = 0 // an answer to a question from before the last change is outdated

  constructor(id, draw) {
    Object.assign(this, { id, draw })
  }

  /** Takes the answer to a change, without its secret. */
  update({ secret, ...app }) {
    this.changes++
    this.app = { ...this.app, ...app }
  }
}

export function oneApp(page) {
  const { id = '' } = page.given
  const here = PARTS.has(page.given.part) ? page.given.part : ''
  const path = h('p', { class: 'path' }, h('a', { href: link('apps') }, 'Apps'))
  const missing = () => page.draw(path, empty('There is no such app', 'It may have been removed. Choose one from ', h('a', { href: link('apps') }, 'the list'), '.'))
  if (!/^\w[\w.-]*$/.test(id)) return missing()

  const shown = new Shown(id, draw)
  const part = PARTS.get(here)[1](page, shown)
  let reasons = []

  function draw() {
    const { app } = shown
    page.draw(
      path,
      h('div', { class: 'title' }, h('h1', {}, app ? titleOf(app) : `App ${id}`),
        app && h('p', { class: 'soft' }, 'id ', h('code', {}, id), ` · ${SOURCES[app.source] ?? app.source} · `,
          app.enabled ? `${app.uncounted?.length ? 'at least ' : ''}${many(app.connections ?? 0, 'connection')}` : h('b', { class: 'bad' }, 'disabled'))),
      h('nav', { class: 'parts', 'aria-label': 'Parts of the app' }, [...PARTS].map(([name, [title]]) =>
        h('a', { href: appLink(id, { part: name }), 'aria-current': name === here ? 'page' : null }, title))),
      problems(reasons),
      part())
  }

  async function poll() {
    const { changes } = shown
    try {
      const app = await ask(appPath(id), {}, page.signal)
      if (changes === shown.changes) shown.app = app
    } catch (error) {
      if (!(error instanceof Refused) || error.status !== 404) throw error
      missing()
      page.end()
    }
  }

  draw()
  return page.every(2000, async () => {
    reasons = await page.reasons(poll)
    draw()
  }, 10)
}
