// What each node did in the last minutes. The nodes remember it, so that the charts begin with the past.

const KEPT_S = 300

/** By the node's name: `seconds` as in docs/reference/admin-api.md, with `at` on this page's clock. `isSilent`: it doesn't answer now. */
export const nodes = new Map()

export const now = () => performance.now() / 1000

/** No node answers, so nothing is known of the present. */
export const isBlind = () => [...nodes.values()].every((node) => node.isSilent)

let lookedAt = -KEPT_S

export async function poll(page) {
  const began = now()
  const answer = await page.ask('api/pulse', { seconds: Math.ceil(began - lookedAt) + 2 }).catch((error) => {
    if (!page.signal.aborted) for (const node of nodes.values()) node.isSilent = true
    throw error
  })
  lookedAt = began
  for (const name of Object.keys(answer.silent)) nodeOf(name).isSilent = true
  for (const [name, seconds] of Object.entries(answer.nodes)) add(nodeOf(name), seconds)
  const known = new Set([...Object.keys(answer.nodes), ...Object.keys(answer.silent)])
  for (const name of nodes.keys()) if (!known.has(name)) nodes.delete(name)
}

function nodeOf(name) {
  if (!nodes.has(name)) {
    nodes.set(name, { name, seconds: [], offset: null, isSilent: false })
    const sorted = [...nodes].sort(([one], [other]) => Number(one) - Number(other))
    nodes.clear()
    sorted.forEach(([key, node], at) => nodes.set(key, Object.assign(node, { at })))
  }
  return nodes.get(name)
}

function add(node, seconds) {
  node.isSilent = false
  const newest = seconds.at(-1)
  if (!newest) return
  const offset = now() - newest.at_ms / 1000
  // Clocks differ, and some answers are late. A clock that was set begins anew.
  if (node.offset === null || Math.abs(offset - node.offset) > 3) node.offset = offset
  for (const second of seconds) {
    if (second.at_ms > (node.seconds.at(-1)?.at_ms ?? 0)) node.seconds.push({ ...second, at: second.at_ms / 1000 + node.offset })
  }
  while (node.seconds.length && node.seconds[0].at < now() - KEPT_S) node.seconds.shift()
}

/** A figure of a node at a time of this page's clock; null if the node did not run then. */
export function figure(node, name, at) {
  const { seconds } = node
  let low = 0
  let high = seconds.length
  while (low < high) {
    const middle = (low + high) >> 1
    if (seconds[middle].at < at) low = middle + 1
    else high = middle
  }
  const [before, after] = [seconds[low - 1], seconds[low]]
  if (!after || !before || after.at - before.at > 3) {
    const near = [before, after].find((each) => each && Math.abs(each.at - at) < 1.2)
    return near ? near[name] : null
  }
  if (before[name] === null || after[name] === null) return after[name] ?? before[name]
  return before[name] + ((after[name] - before[name]) * (at - before.at)) / (after.at - before.at)
}

/** The newest figure of all nodes that answer: their sum, or with `isMean` their mean weighted by what they published. */
export function total(name, isMean = false) {
  let sum = 0
  let weight = 0
  for (const node of nodes.values()) {
    const newest = node.isSilent ? null : node.seconds.at(-1)
    if (!newest || newest[name] === null) continue
    const share = isMean ? Math.max(newest.published, 0.1) : 1
    sum += newest[name] * share
    weight += share
  }
  return isMean ? (weight ? sum / weight : null) : sum
}
