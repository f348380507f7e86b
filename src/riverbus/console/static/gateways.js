// The workers and edges of a node, as rows of the Cluster view.

import { h } from './dom.js'
import { bytes, duration, many, rate } from './figures.js'
import { name as shownName } from './names.js'

const LAG_S = 1 // as for `riverbus_gateways_lagging`
const ROWS_AT_FIRST = 8

/**
 * Those that are linked, the edges that are lost, and the workers that have ended and are not back. `trouble` is "lost",
 * "ended" or "lags". `machine` is the node's answer to /api/machine, if it was asked.
 */
function all({ gateways }, machine) {
  const { linked = [], lost = [] } = gateways ?? {}
  const ends = machine?.workers_ended ?? {}
  return [
    ...linked.map((each) => ({ ...each, ends: each.is_worker && ends[each.name], trouble: Math.max(each.behind_s, each.silent_s) >= LAG_S && 'lags' })),
    ...Object.keys(ends).filter((name) => !linked.some((each) => each.name === name)).map((name) => ({ name, is_worker: true, trouble: 'ended' })),
    ...lost.filter((each) => !each.is_back).map((each) => ({ ...each, trouble: 'lost' })),
  ]
}

const title = ({ name, is_worker: isWorker }) => (isWorker ? name.replace('worker-', 'Worker ') : `Edge ${name}`)

/** What the headline says of them, or ''. Both arguments are by node. */
export function troubles(statuses, machines) {
  const found = Object.entries(statuses).flatMap(([node, status]) => all(status, machines[node]).map((each) => ({ ...each, node })))
  return [['lost', 'is lost', 'edges are lost'], ['ended', 'has exited', 'workers have exited'], ['lags', 'is lagging', 'workers or edges are lagging']].map(([trouble, one, more]) => {
    const names = new Set(found.filter((each) => each.trouble === trouble).map((each) => title(each) + (each.is_worker ? ` of node ${each.node}` : '')))
    return names.size > 1 ? ` ${names.size} ${more}.` : names.size ? ` ${[...names]} ${one}.` : ''
  }).join('')
}

/** Returns the function that shows those of one node. Of many, it first shows a few, and all that are in trouble. */
export function gatewayRows(draw) {
  const opened = new Set()
  return (node, status, machine) => {
    const found = all(status, machine)
    const shown = found.filter((each, at) => opened.has(node) || at < ROWS_AT_FIRST || each.trouble || each.ends)
    return found.length > 0 && h('div', { class: 'gateways', role: 'list', 'aria-label': `Workers and edges of node ${node}` },
      shown.map((each) => h('div', { class: 'gateway', role: 'listitem', key: `${each.name} ${each.address}` }, (CELLS[each.trouble] ?? linked)(each, status))),
      shown.length < found.length && h('button', { type: 'button', class: 'quiet', onclick: () => { opened.add(node); draw() } }, `Show all ${found.length}`))
  }
}

function linked(gateway, home) {
  const { address, release, clients, browsers, usage } = gateway
  const isSilent = gateway.silent_s >= LAG_S // then its figures are old
  const place = gateway.is_worker ? 'on the node’s ports' : address && `from ${address.replace(/:\d+$/, '')}`
  const isOther = release && release !== home.version
  return [
    h('span', {}, h('b', {}, shownName(title(gateway))), h('small', {}, place, place && release && ', ', release && h('span', { class: isOther ? 'warn' : null }, `release ${release}`))),
    state(gateway),
    h('span', {}, `${many(clients, 'client')}, ${many(browsers, 'browser')}`),
    h('span', { class: 'soft' }, isSilent ? '–' : `${rate(gateway.published_per_s ?? 0)}/s in, ${rate(gateway.delivered_per_s ?? 0)}/s out`),
    h('span', { class: 'soft' }, usage.memory_bytes ? `${bytes(usage.memory_bytes)} memory` : '–'),
  ]
}

function state({ silent_s: silent, behind_s: behind, backlog_bytes: backlog, up_s: up, ends }) {
  if (Math.max(silent, behind) >= LAG_S) {
    return h('span', {}, h('b', { class: 'bad' }, behind >= silent ? `${duration(behind * 1000)} behind` : `unresponsive for ${duration(silent * 1000)}`),
      backlog > 0 && h('small', {}, `${bytes(backlog)} not sent yet`))
  }
  const linkedFor = `connected for ${duration(Math.max(1, up) * 1000)}`
  if (ends) return h('span', {}, h('span', { class: 'warn' }, ends > 1 ? `restarted ${ends} times` : 'restarted'), h('small', {}, linkedFor))
  return h('span', {}, behind ? `${duration(behind * 1000)} behind` : 'up to date', h('small', {}, linkedFor))
}

const gone = (gateway, what, why) => [h('b', {}, shownName(title(gateway))), h('b', { class: 'bad' }, what), h('span', { class: 'soft why' }, why)]

const CELLS = {
  lost: (edge) => gone(edge, `lost ${duration(edge.ago_s * 1000)} ago`, `It had ${many(edge.clients, 'client')}, and is not connected to any node.`),
  ended: (worker) => gone(worker, 'has exited', 'The node will restart it.'),
}
