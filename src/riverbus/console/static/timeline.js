// A message's timeline as a picture: a lane for each node, from the left to the right, and the sentences that go with it.

import { tone } from './charts.js'
import { h } from './dom.js'
import { duration, many, sentence } from './figures.js'
import { name } from './names.js'

const ORDER = ['received', 'waited', 'sent', 'proposed', 'on_disk', 'applied']
const NAMES = { received: 'published', waited: 'waited', sent: 'sent', proposed: 'proposed', on_disk: 'on disk', applied: 'applied' }
const GOT = ['at_once', 'later']
const NARROW = matchMedia('(max-width: 44rem)') // console.css then hides the picture
const LEFT = 86
const RIGHT = 170
const WIDTH = 960
const LANE = 66
const GAP = 66 // the least between two steps; what is left of the width shows how long they took

export function timeline(answer) {
  const silent = Object.entries(answer.silent).map(([node, reason]) => `node ${node} did not report: ${reason}`)
  return [
    h('p', { class: 'summary' }, sentence(answer.summary)),
    answer.steps.length > 0 && picture(answer),
    answer.missed.length > 0 && [
      h('h3', {}, 'Subscribers that did not receive it'),
      h('ul', { class: 'plainly missed' }, answer.missed.map(({ node, who, text, has_elsewhere: isFine }) => h('li', { class: isFine && 'soft' },
        h('b', {}, name(who.name || who.address || `client ${who.id}`)), ` ${text}`, isFine && ', but received it elsewhere', h('small', {}, `node ${node}`)))),
      answer.left_out > 0 && h('p', { class: 'soft' }, `${many(answer.left_out, 'more is', 'more are')} not shown.`),
    ],
    [...answer.remarks, ...silent].map((remark) => h('p', { class: 'soft' }, sentence(remark))),
    answer.steps.length > 0 && h('details', { open: NARROW.matches }, h('summary', {}, 'List of steps'), h('ol', { class: 'steps' }, answer.steps.map((step) =>
      h('li', {}, h('time', {}, duration(step.after_ms)), h('span', {}, `node ${step.node}: ${step.text}`))))),
  ]
}

function picture({ steps, deliveries, leader, missed, silent }) {
  const lanes = [...new Set([...steps.map((step) => step.node), ...Object.keys(deliveries)])].sort((a, b) => Number(a) - Number(b))
  const y = (node) => 30 + lanes.indexOf(node) * LANE
  const columns = columnsOf(steps)
  const x = (step) => columns.get(columnOf(step))
  const at = (node, what) => steps.find((step) => step.node === node && step.what === what)
  const origin = steps.find((step) => step.what === 'received')
  const proposed = leader ? at(leader, 'proposed') : null
  const flows = []
  const flow = (from, to) => from && to && flows.push(h('path', { class: `flow ${tone(to.node)}`, d: curve(x(from), y(from.node), x(to), y(to.node)) }))
  const sent = origin && at(origin.node, 'sent')
  flow(origin, sent)
  flow(sent ?? origin, proposed)
  for (const node of lanes) {
    const [disk, applied] = [at(node, 'on_disk'), at(node, 'applied')]
    if (disk && applied && disk.after_ms > applied.after_ms) { // a majority had it before this disk
      flow(proposed, applied)
      flow(applied, disk)
    } else {
      flow(proposed, disk ?? applied)
      if (disk) flow(disk, applied)
    }
  }
  const height = 30 + lanes.length * LANE
  const times = new Map([...steps].reverse().map((step) => [step.after_ms, x(step)]))
  return h('div', { class: 'timeline', role: 'img', 'aria-label': 'The path of the message through the nodes. The steps are listed below.' },
    h('svg', { viewBox: `0 0 ${WIDTH} ${height + 12}`, width: WIDTH, height: height + 12 },
      lanes.map((node) => h('g', { class: tone(node) },
        h('line', { class: 'lane', x1: LEFT, x2: WIDTH - RIGHT, y1: y(node), y2: y(node) }),
        h('text', { class: 'label', x: 0, y: y(node) + 4 }, `Node ${node}`))),
      flows,
      steps.map((step) => h('g', { class: tone(step.node) },
        h('circle', { class: step.what, cx: x(step), cy: y(step.node), r: step.what === 'applied' || step.what === 'received' ? 7 : 5 }),
        h('text', { class: 'what', x: x(step), y: y(step.node) - 13 }, NAMES[step.what]))),
      lanes.map((node) => !silent[node] && ends(deliveries[node] ?? {}, missed.filter((each) => each.node === node && each.what === 'refused').length, y(node))),
      [...times].map(([ms, left]) => h('text', { class: 'time', x: left, y: height + 6 }, duration(ms)))))
}

/** What became of it at a node: at the end of its lane. */
function ends(outcomes, refused, y) {
  const got = GOT.reduce((sum, outcome) => sum + (outcomes[outcome] ?? 0), 0)
  const others = Object.entries(outcomes).filter(([outcome]) => !GOT.includes(outcome)).reduce((sum, [, number]) => sum + number, refused)
  return h('g', {},
    h('text', { class: got ? 'got' : 'time nobody', x: WIDTH - RIGHT + 18, y: y + (others ? -3 : 4) }, got ? `${many(got, 'subscriber')} reached` : others ? 'not delivered here' : 'no subscribers here'),
    others > 0 && h('text', { class: 'lacks', x: WIDTH - RIGHT + 18, y: y + 14 }, others === refused ? `${many(refused, 'was', 'were')} refused` : `${others} missed or pending`))
}

const columnOf = ({ after_ms: after, what }) => `${String(after).padStart(9, '0')} ${ORDER.indexOf(what)}`

/** Steps that follow each other stand apart, also within a millisecond; longer times are wider. */
function columnsOf(steps) {
  const columns = [...new Map(steps.map((step) => [columnOf(step), step.after_ms]))].sort(([a], [b]) => (a < b ? -1 : 1))
  const room = Math.max(0, WIDTH - LEFT - RIGHT - 70 - GAP * (columns.length - 1))
  const whole = columns.at(-1)[1] || 1
  const gap = Math.min(GAP, (WIDTH - LEFT - RIGHT - 70) / Math.max(1, columns.length - 1))
  return new Map(columns.map(([column, after], at) => [column, LEFT + 35 + at * gap + (after / whole) * room]))
}

const curve = (x1, y1, x2, y2) => (y1 === y2 ? `M${x1},${y1}L${x2},${y2}` : `M${x1},${y1}C${(x1 + x2) / 2},${y1} ${(x1 + x2) / 2},${y2} ${x2},${y2}`)
