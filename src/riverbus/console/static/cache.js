// How the keys do as a cache. Each node counts the reads that it serves, and every eviction, since its own start.

import { h } from './dom.js'
import { many } from './figures.js'
import { fact } from './stored.js'

/** What the nodes' statuses say of the cache. */
const cachesOf = (status) => Object.values(status.nodes).flatMap((node) => node.cache ?? [])

export const evicts = (status) => cachesOf(status).some((each) => each.policy !== 'noeviction')

/** Asks now and then. The function that it returns shows the last answer. */
export function cache(page, draw) {
  let status = { nodes: {} }
  page.every(3000, async () => {
    status = await page.ask('api/status')
    draw()
  })
  return () => {
    const caches = cachesOf(status)
    return caches.length > 0 && h('section', { class: 'cache' }, facts(caches))
  }
}

function facts(caches) {
  const all = (field) => caches.map((each) => each[field])
  const total = (field) => all(field).reduce((sum, each) => sum + each)
  const reads = total('hits') + total('misses')
  return h('dl', { class: 'facts' },
    fact('Eviction policy', [...new Set(all('policy'))].join(', ')),
    fact('Hit rate', reads ? `${(100 * total('hits') / reads).toFixed(1)}% of ${many(reads, 'read')}` : 'no reads yet'),
    fact('Evicted', many(Math.max(...all('evicted')), 'key')),
    fact('Counted', 'across all databases, since each node started'))
}
