// Charts, drawn by hand. Colours are those of `.n0` to `.n7` in console.css: a node has the same one everywhere.

import { h, render } from './dom.js'
import { figure, nodes, now } from './pulse.js'
import { count, duration, rate } from './figures.js'

const TONES = 8
export const tone = (node) => `n${(nodes.get(node)?.at ?? 0) % TONES}`

const LATE_S = 1.5 // the charts' right end is so long ago: by then all nodes have reported

/** The charts show so many seconds: two minutes, or less of a cluster that has just started. */
export function shown() {
  const ages = [...nodes.values()].map((node) => now() - (node.seconds[0]?.at ?? now()))
  return Math.min(120, Math.max(20, Math.floor(Math.max(0, ...ages)) - 1))
}

/** A line through the points with soft bends. */
const bends = (points) =>
  points.map(([x, y], at) => {
    if (!at) return `${x.toFixed(1)},${y.toFixed(1)}`
    const middle = ((points[at - 1][0] + x) / 2).toFixed(1)
    return `C${middle},${points[at - 1][1].toFixed(1)} ${middle},${y.toFixed(1)} ${x.toFixed(1)},${y.toFixed(1)}`
  }).join('')

/** The top of a scale for this value: a round number with a round half. */
function topOf(value) {
  const power = 10 ** Math.floor(Math.log10(value))
  return [1, 2, 3, 4, 6, 8, 10].find((step) => step * power >= value) * power
}

const LABEL_PX = 22 // room above the scale's top line

/** Messages a second as a stacked area chart, one band a node. It is drawn each second, and scrolls in between. */
export class River {
  chosen = null
  #box = null
  #water = { current: null }
  #reading = { current: null }
  #resizes = new ResizeObserver(() => this.draw())
  #place = (box) => {
    this.#box = box
    if (box) this.#resizes.observe(box)
    else this.#resizes.disconnect()
  }

  /** Its frame. `draw` and `read` fill it at their own pace. */
  get element() {
    return h('div', {
      class: 'river',
      ref: this.#place,
      role: 'img',
      tabindex: 0,
      onpointermove: ({ clientX, currentTarget: box }) => this.read((clientX - box.getBoundingClientRect().left) / box.clientWidth),
      onpointerleave: () => this.read(null),
      onblur: () => this.read(null),
      onkeydown: (event) => {
        const step = { ArrowLeft: -5, ArrowRight: 5 }[event.key]
        if (step) this.read(Math.min(1, Math.max(0, (this.at ?? 1) + step / shown())))
        if (event.key === 'Escape') this.read(null)
      },
    }, h('svg', { ref: this.#water }), h('div', { class: 'reading', ref: this.#reading, hidden: true }))
  }

  /** What somebody chose, or else what there is to see. */
  get figure() {
    const isHeard = [...nodes.values()].some((node) => node.seconds.some((second) => second.delivered))
    return this.chosen ?? (isHeard ? 'delivered' : 'published')
  }

  draw() {
    const [box, water] = [this.#box, this.#water.current]
    const { clientWidth: width, clientHeight: height } = box ?? {}
    if (!width) return
    const span = shown()
    const scale = width / span
    const end = now() - LATE_S
    const first = Math.floor(end) - span - 1
    const name = this.figure
    const bands = [...nodes.values()].map((node) => ({ node, values: [] }))
    const sums = []
    for (let second = first; second <= end + 4; second++) {
      // What comes is not known yet: the water goes on as it is, until the next time that it is drawn.
      bands.forEach(({ node, values }) => values.push(second > end + 1 ? values.at(-1) : figure(node, name, second)))
      sums.push(bands.reduce((sum, band) => sum + (band.values.at(-1) ?? 0), 0))
    }
    const most = topOf(Math.max(10, ...sums))
    const thick = (value) => ((value ?? 0) / most) * (height - 1 - LABEL_PX)
    const y = (value) => height - 1 - thick(value)
    const tops = sums.map(y)
    const shapes = bands.map(({ node, values }) => {
      const x = (at) => (first + at - end) * scale + width
      const upper = values.map((_, at) => [x(at), tops[at]])
      values.forEach((value, at) => { tops[at] += thick(value) })
      const lower = values.map((_, at) => [x(at), tops[at]])
      return h('path', { key: node.name, class: `band ${tone(node.name)}`, d: `M${bends(upper)}L${bends(lower.reverse())}Z` })
    })
    const ticks = [0, most / 2, most].map((value) => h('g', { class: 'tick' },
      h('line', { x1: 0, x2: width, y1: y(value), y2: y(value) }),
      h('text', { x: -8, y: y(value) + 4, 'text-anchor': 'end' }, count(value)),
      value === most && h('text', { x: 0, y: y(value) - 8 }, 'messages/s')))
    water.setAttribute('viewBox', `0 0 ${width} ${height}`)
    render([ticks, h('svg', { width, height }, h('g', { class: 'flow' }, shapes))], water) // the inner one clips
    const flow = water.querySelector('.flow')
    this.flowing?.cancel()
    if (!matchMedia('(prefers-reduced-motion: reduce)').matches) {
      this.flowing = flow.animate([{ transform: 'none' }, { transform: `translateX(${-3 * scale}px)` }], 3000)
    }
    const said = [...nodes.values()].map((node) => `node ${node.name} ${rate(figure(node, name, end) ?? 0)}`)
    box.setAttribute('aria-label', `Messages ${name} per second. Now: ${said.join(', ')}`)
    this.read(this.at)
  }

  /** Show the figures of one time; `at` is 0 at the left end and 1 at the right. */
  read(at) {
    const reading = this.#reading.current
    if (!reading) return
    this.at = at
    reading.hidden = at === null || at === undefined
    if (reading.hidden) return
    const when = now() - LATE_S - (1 - at) * shown()
    reading.style.setProperty('left', `${at * 100}%`)
    reading.classList.toggle('left', at > 0.6)
    render([
      h('b', {}, at > 0.99 ? 'now' : `${duration(Math.round((1 - at) * shown()) * 1000)} ago`),
      [...nodes.values()].map((node) => {
        const value = figure(node, this.figure, when)
        return h('span', { class: tone(node.name) }, h('i', { class: 'swatch' }), `node ${node.name} `, value === null ? 'no data' : `${rate(value)}/s`)
      }),
    ], reading)
  }
}

/** A small line of a node's figure over the last two minutes. */
export function spark(node, name, width = 96, height = 22) {
  const end = now() - LATE_S
  const points = []
  for (let part = 40; part >= 0; part--) points.push(figure(node, name, end - (part / 40) * shown()))
  const most = Math.max(...points.filter((value) => value !== null), 0) || 1
  const x = (at) => (at / (points.length - 1)) * (width - 4) + 2
  const lines = []
  let line = []
  points.forEach((value, at) => {
    if (value !== null) line.push([x(at), height - 2 - (value / most) * (height - 5)])
    if ((value === null || at === points.length - 1) && line.length) {
      lines.push(line)
      line = []
    }
  })
  return h('svg', { class: 'spark', viewBox: `0 0 ${width} ${height}`, width, height, 'aria-hidden': 'true' },
    lines.map((each) => h('path', { d: `M${bends(each)}` })))
}

/** Bars from the left to the right. Each is { value, kind, label, onclick }. */
export function bars(values, most = Math.max(1, ...values.map((bar) => bar.value)), className = '') {
  return h('div', { class: `bars ${className}` }, values.map((bar) => {
    const style = { height: bar.value ? `${Math.max(6, Math.min(1, bar.value / most) * 100)}%` : '1px' }
    const properties = { class: bar.kind ?? '', style }
    return bar.onclick
      ? h('button', { class: 'slot', type: 'button', tabindex: -1, title: bar.label, onclick: bar.onclick }, h('i', properties))
      : h('i', { ...properties, title: bar.label })
  }))
}
