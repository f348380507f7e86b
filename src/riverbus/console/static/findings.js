// What `riverbus doctor` finds: what is wrong, what it does, and what mends it.

import { h } from './dom.js'
import { sentence } from './figures.js'

/** Asks now and then. The function that it returns shows what was found last. */
export function findings(page) {
  let found = []
  if (page.rights.may_operate) {
    page.every(5000, async () => {
      found = (await page.ask('api/doctor')).findings
    })
  }
  return () => found.length > 0 && h('ul', { class: 'findings', 'aria-label': 'Problems' }, found.map(({ severity, what, effect, cure }) =>
    h('li', { key: what, class: severity }, h('b', {}, sentence(what)), h('span', {}, sentence(effect)), h('span', { class: 'cure' }, sentence(cure)))))
}
