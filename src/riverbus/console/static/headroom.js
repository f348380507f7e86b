// How full the busiest event loop is, and each budget. It first shows the fullest, and all that are nearly full.

import { h } from './dom.js'
import { sentence } from './figures.js'

const ROWS_AT_FIRST = 6

/** Asks now and then. The function that it returns shows the last answer. */
export function headroom(page, draw) {
  let gauges = []
  let showsAll = false
  page.every(3000, async () => {
    gauges = (await page.ask('api/headroom')).gauges
  })
  const toggle = () => {
    showsAll = !showsAll
    draw()
  }
  return (isEvicting) => gauges.length > 0 && h('section', { class: 'headroom' },
    h('h2', {}, 'Headroom'),
    h('ul', {}, gauges.filter((gauge, at) => showsAll || at < ROWS_AT_FIRST || gauge.is_nearly_full).map((gauge) => row(gauge, isEvicting))),
    gauges.length > ROWS_AT_FIRST && h('button', { type: 'button', class: 'quiet', onclick: toggle }, showsAll ? 'Show fewer' : 'Show all limits'))
}

function row({ name, title, where, share, amount, is_nearly_full: isNearlyFull, remedy }, isEvicting) {
  const percent = Math.round(share * 100)
  return h('li', { key: name, class: isNearlyFull ? 'nearly-full' : null },
    h('b', {}, title),
    h('span', { class: 'fill', 'aria-hidden': 'true' }, h('i', { style: { width: `${Math.min(100, percent)}%` } })),
    h('span', { class: 'percent' }, `${percent}% used`),
    h('span', { class: 'soft' }, amount, isEvicting && name === 'retained' && ', excluding evictable keys'),
    h('span', { class: 'soft where' }, where),
    isNearlyFull && h('p', {}, sentence(remedy)))
}
