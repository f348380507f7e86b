// What the views of apps share.

import { h } from './dom.js'
import { processNames } from './figures.js'
import { link, say } from './page.js'

export const SOURCES = { command: 'added at run time', configuration: 'in the configuration', 'built-in': 'built in' }

export const titleOf = (app) => app.name || (app.source === 'built-in' ? 'Built-in app' : `App ${app.id}`)

export const withValues = (given) => Object.fromEntries(Object.entries(given).filter(([, value]) => value))

export const appLink = (id, given = {}) => link('app', withValues({ id, ...given }))

export const appPath = (id, rest = '') => `api/apps/${encodeURIComponent(id)}${rest}`

export const uncounted = (answer) => answer.uncounted.length > 0
  && h('p', { class: 'notice' }, `The connections and traffic of ${processNames(answer.uncounted)} are not counted, because there was no response.`)

/** Reports a change, with the processes that may not know it yet. */
export const confirmed = (text, { unconfirmed }) =>
  say(unconfirmed.length ? `${text} The change has not yet been confirmed by ${processNames(unconfirmed)}.` : text)

/** The node's reasons for a refusal, as it has written them: they may begin with a setting's name. */
export const problems = (reasons) => reasons.length > 0
  && h('div', { class: 'notice refused', role: 'alert' }, reasons.map((reason) => h('p', {}, reason)))

export const field = (label, control, hint = null) => h('label', { class: 'field' }, h('span', {}, label), control, hint && h('small', {}, hint))

export const empty = (title, ...text) => h('div', { class: 'empty' }, h('b', {}, title), h('p', {}, text))

/** A note for an app that can't be changed here. */
export const readOnly = ({ source }) => source !== 'command' && h('p', { class: 'notice' }, source === 'built-in'
  ? ['The built-in app can’t be changed, and its secret is public. ', h('a', { href: link('apps', { add: 1 }) }, 'Add an app'), ' of your own.']
  : ['This app is defined in the nodes’ configuration, so it is read-only here. Change it there, and run ', h('code', {}, 'riverbus config reload'), '.'])
