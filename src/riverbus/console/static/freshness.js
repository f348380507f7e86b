// Tracks the reads of one view, and says when the view's data is missing, old or incomplete.

import { h } from './dom.js'
import { processNames, sentence, time } from './figures.js'

const SLOW_MS = 3000 // longer than a node waits for a silent peer
const OLD_MS = 10_000 // longer than the interval of any poll

const warning = (text) => h('p', { class: 'notice refused' }, text)
const hasTrouble = (source) => Boolean(source.failure) || !isReliable(source)

/** Returns the reason for each process that is missing from an answer. Some answers list only the names. */
const silentIn = ({ silent = {} }) => (Array.isArray(silent) ? Object.fromEntries(silent.map((name) => [name, 'no answer in time'])) : silent)

/** True if an answer is both current and complete. */
export const isReliable = (answer) => !answer.outdated && Object.keys(silentIn(answer)).length === 0

/** Returns `claim`, a text or an element that says that something does not exist, but only if `answer` proves it. */
export function absent(answer, claim) {
  if (isReliable(answer)) return claim
  const text = 'This information is unavailable, because the data is incomplete or out of date.'
  return typeof claim === 'string' ? text : h('p', { class: 'soft' }, text)
}

export class Freshness {
  recoveries = 0 // how often a complete answer has followed a failure or an incomplete answer
  hasCrashed = false
  #sources = new Map()

  /** Returns the answer of `request`, and records its outcome as the state of the source `name`. */
  async track(name, request) {
    const source = this.#sources.get(name) ?? { requests: 0, waitingSince: null, readAt: null, failure: '', silent: {} }
    this.#sources.set(name, source)
    source.waitingSince ??= Date.now()
    const number = ++source.requests
    const record = (outcome) => {
      if (number !== source.requests) return // a newer request decides
      const hadTrouble = hasTrouble(source)
      Object.assign(source, { waitingSince: null, failure: '' }, outcome)
      if (hadTrouble && !hasTrouble(source)) this.recoveries++
    }
    try {
      const answer = await request
      record({ readAt: Date.now(), silent: silentIn(answer), outdated: answer.outdated })
      return answer
    } catch (error) {
      record({ failure: error.message })
      throw error
    }
  }

  /** Nothing, if all data is current and complete. */
  notices() {
    const sources = [...this.#sources.values()]
    const silent = Object.assign({}, ...sources.map((source) => source.silent))
    return [
      this.hasCrashed && warning('The console has failed, so this view may be incomplete or out of date. Reload the page.'),
      outdated(sources),
      delay(sources),
      [...new Set(Object.values(silent))].map((reason) => h('p', { class: 'notice' },
        `This view may be incomplete. No information from ${processNames(Object.keys(silent).filter((name) => silent[name] === reason))}: ${reason}.`)),
    ]
  }
}

function outdated(sources) {
  const reason = sources.find((source) => source.outdated)?.outdated
  return reason && warning(`${sentence(reason)} The data in this view may be missing or out of date.`)
}

/** Says why data is missing or old, and how old it is. */
function delay(sources) {
  const now = Date.now()
  const readAt = Math.min(...sources.map((source) => source.readAt ?? -Infinity))
  const isLoaded = readAt > -Infinity
  const causes = new Set(sources.map((source) => source.failure).filter(Boolean))
  if (!causes.size && sources.some((source) => now - (source.waitingSince ?? now) > SLOW_MS)) causes.add('the node has not responded yet')
  if (causes.size) {
    return warning([...causes, 'the data in this view is missing or out of date', ...isLoaded ? [`it was last read at ${time(readAt, false)}`] : []].map(sentence).join(' '))
  }
  if (!isLoaded) return h('p', { class: 'soft' }, 'Loading …')
  return now - readAt > OLD_MS && h('p', { class: 'soft' }, `This view shows data from ${time(readAt, false)}, which may be out of date.`)
}
