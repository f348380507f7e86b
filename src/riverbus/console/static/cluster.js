// The cluster: how it is, what flows through it, and who leads what. In `riverbus dev` nodes can be taken away here.

import { post } from './api.js'
import { evicts } from './cache.js'
import { River, shown, spark, tone } from './charts.js'
import { h } from './dom.js'
import { bytes, count, duration, many, rate } from './figures.js'
import { findings } from './findings.js'
import { gatewayRows, troubles } from './gateways.js'
import { headroom } from './headroom.js'
import { figure, isBlind, nodes, now, total } from './pulse.js'
import { trial } from './trial.js'

const BEHIND_ENTRIES = 1000

export function cluster(page) {
  const river = new River()
  const seen = { status: { nodes: {}, silent: {} }, dev: null, machines: {} }
  const wrong = findings(page)
  const gauges = headroom(page, draw)
  const gatewaysOf = gatewayRows(draw)
  const isDev = page.rights.is_dev && page.rights.may_operate

  const change = (what, node) => page.attempt(async () => {
    seen.dev = await post(`api/dev/${what}`, { node })
    draw()
  })

  function draw() {
    if (page.signal.aborted) return
    page.draw(
      h('section', { class: 'lede' }, h('h1', {}, headline(seen)), h('p', {}, !isBlind() && hasStatus(seen) && summary(seen))),
      !isBlind() && wrong(),
      h('section', { class: 'flow-of-messages' },
        river.element,
        h('div', { class: 'caption' }, h('span', {}, `${duration(shown() * 1000)} ago`), choice(river, draw), h('span', {}, 'now'))),
      isDev && trial(draw),
      h('section', {}, h('h2', {}, 'Nodes'), h('ul', { class: 'nodes' }, [...nodes.values()].map((node) => row(node, seen, change, gatewaysOf))),
        Object.values(seen.status.nodes).some((node) => node.shards?.length > 1) && h('p', { class: 'legend' }, h('i', { class: 'shard leader' }), ' leader of the shard', h('i', { class: 'shard follower' }), ' follower',
          h('i', { class: 'shard behind' }), ' lagging')),
      !isBlind() && gauges(evicts(seen.status)))
  }

  page.every(1000, async () => {
    seen.status = await page.ask('api/status')
  })
  let hasAny = false
  page.every(2000, async () => { // it says which workers have ended lately
    hasAny ||= Object.values(seen.status.nodes).some((node) => node.gateways?.workers_ended)
    seen.machines = hasAny ? (await page.ask('api/machine')).nodes : {}
  })
  if (isDev) {
    page.every(1000, async () => {
      seen.dev = await page.ask('api/dev')
    })
  }
  draw()
  page.every(isDev ? 250 : 1000, draw)
  page.every(1000, () => river.draw())
}

/** Whether nodes take messages. Undefined until they have said it, or while they may not have noticed that half are gone. */
function takesMessages(status) {
  const here = [...nodes.values()].filter((node) => !node.isSilent)
  if (here.every((node) => status.nodes[node.name]?.ready === false)) return false
  return (here.length * 2 > nodes.size && here.some((node) => status.nodes[node.name]?.ready)) || undefined
}

/** Until this view has a status, the list of nodes is that of an earlier view. */
const hasStatus = ({ status }) => Object.keys(status.nodes).length > 0

/** One sentence that says how the cluster is. */
function headline({ status, dev, machines }) {
  const all = [...nodes.values()]
  if (all.length && isBlind()) return 'No response. The state of the cluster is unknown.'
  if (!all.length || !hasStatus({ status })) return 'Waiting for the nodes …'
  const away = all.filter((node) => node.isSilent).map((node) => node.name)
  const isPaused = away.length === 1 && dev?.nodes[away[0]]?.state === 'paused'
  const waiting = Object.values(status.nodes).filter((node) => !node.ready)
  const names = `Node${away.length > 1 ? 's' : ''} ${away.join(' and ')}`
  const takes = takesMessages(status)
  if (away.length && !takes) return `${names} cannot be reached from here.${takes === false ? ' This node cannot accept messages.' : ''}`
  if (away.length) return `${names} ${isPaused ? 'is paused' : away.length > 1 ? 'are down' : 'is down'}. The cluster still has a quorum.`
  if (waiting.length) return `All nodes respond, but ${many(waiting.length, 'node')} ${waiting.length > 1 ? 'are' : 'is'} not ready yet.`
  return (all.length > 1 ? `All ${all.length} nodes are up.` : 'The node is up.') + troubles(status.nodes, machines)
}

function summary({ status }) {
  const takes = takesMessages(status) ? total('publish_ms', true) : null
  const history = Object.values(status.nodes).find((node) => node.history?.channels)?.history
  return [
    h('b', {}, rate(total('published'))), ' messages per second are published, and ', h('b', {}, rate(total('delivered'))), ' are delivered to subscribers and readers.',
    takes !== null && [' A publish is acknowledged after ', h('b', {}, duration(takes)), '.'],
    history && [' History on disk uses ', h('b', {}, bytes(history.stored_bytes)), ` of ${bytes(history.stored_bytes_max)}.`],
    lastBackup(status),
  ]
}

/** The age of the newest good backup that any node knows. The findings tell an operator why one has failed. */
function lastBackup(status) {
  const known = Object.values(status.nodes).flatMap((node) => node.backup ?? [])
  const goodAt = Math.max(0, ...known.map((each) => each.good_at))
  const failure = known.some((each) => each.failed_at > goodAt) && ' The last backup attempt failed.'
  if (!goodAt) return (failure || known.some((each) => each.every_s)) && [' No good backup is known.', failure]
  const ageS = Math.max(1, Math.floor(Date.now() / 1000) - goodAt)
  return [' The last verified backup is ', h('b', {}, duration(ageS * 1000)), ' old.', failure]
}

const choice = (river, draw) => h('span', { class: 'choice', role: 'group', 'aria-label': 'Metric to chart' }, ['delivered', 'published'].map((name) =>
  h('button', { type: 'button', 'aria-pressed': String(river.figure === name), onclick: () => { river.chosen = name; river.draw(); draw() } }, name)))

function row(node, { status, dev, machines }, change, gatewaysOf) {
  const report = node.isSilent ? null : status.nodes[node.name]
  const process = dev?.nodes[node.name]
  const state = process && process.state !== 'running' ? process.state : isBlind() ? 'unknown' : node.isSilent ? 'down' : report && !report.ready ? 'not ready' : ''
  const newest = (name) => figure(node, name, now() - 1.5)
  const measure = (label, name) => h('div', { class: 'measure' }, h('span', {}, label), spark(node, name),
    h('b', {}, node.isSilent || newest(name) === null ? '–' : duration(newest(name))))
  return h('li', { key: node.name, class: `${tone(node.name)} ${state ? 'off' : ''}` },
    h('div', { class: 'who' }, h('i', { class: 'swatch' }), h('b', {}, `Node ${node.name}`),
      h('span', { class: state ? 'state bad' : 'state' }, state || (report ? served(report) : ''))),
    h('div', { class: 'shards' }, (report?.shards ?? []).map((shard) => dot(shard, status, report.shards.length === 1))),
    measure('publish', 'publish_ms'),
    measure('disk', 'flush_ms'),
    process && change && h('div', { class: 'actions' }, actions(process.state).map(([what, name]) =>
      h('button', { type: 'button', class: what === 'kill' ? 'danger' : 'plain', onclick: () => change(what, node.name) }, name))),
    report && gatewaysOf(node.name, report, machines[node.name]))
}

const clientsOf = (sessions) => (sessions?.connected ?? 0) + (sessions?.browsers ?? 0)

/** The clients of a node, with those of its workers and edges. */
function served({ sessions, gateways }) {
  const edges = gateways?.linked.filter((each) => !each.is_worker).length
  return many(clientsOf(sessions) + clientsOf(gateways?.at_edges), 'client') + (edges ? `, ${many(edges, 'edge')}` : '')
}

const actions = (state) => ({
  running: [['pause', 'Pause'], ['kill', 'Kill']],
  starting: [['kill', 'Kill']],
  paused: [['resume', 'Resume'], ['kill', 'Kill']],
  stopped: [['start', 'Start now']],
}[state] ?? [])

/** A shard at one node: whether it leads, and whether it has what the others have. The only shard says it in words. */
function dot(shard, status, isOnly) {
  const applied = Object.values(status.nodes).map((node) => node.shards?.[shard.shard]?.applied ?? 0)
  const missing = Math.max(...applied) - shard.applied
  const kind = shard.role === 'leader' ? 'leader' : missing > BEHIND_ENTRIES ? 'behind' : shard.role === 'follower' ? 'follower' : 'voting'
  const said = { leader: 'leader', follower: 'follower', behind: `${count(missing)} entries behind`, voting: 'waiting for a leader' }[kind]
  if (isOnly) return [h('i', { class: `shard ${kind}` }), said]
  return h('i', { class: `shard ${kind}`, role: 'img', title: `shard ${shard.shard}: ${said}`, 'aria-label': `shard ${shard.shard}: ${said}` })
}
