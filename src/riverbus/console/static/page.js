// What all views share: their addresses, how they read and poll, and the notices above and below them.

import { Refused, ask } from './api.js'
import { Fragment, h, render } from './dom.js'
import { sentence } from './figures.js'
import { Freshness } from './freshness.js'

const $ = (id) => document.getElementById(id)

export const link = (view, given = {}) => `#/${view}?${new URLSearchParams(given)}`.replace(/\?$/, '')

/** One view, from when it is opened until another one is. It replaces the previous view at once, before it has any data. */
export class Page {
  #ended = new AbortController()
  #freshness = new Freshness()
  #again

  /** `given`: what its address says. `again` starts the console anew, for somebody whose rights have changed. */
  constructor(view, given, rights, again) {
    this.view = view
    this.given = given
    this.rights = rights
    this.#again = again
    this.draw()
    const timer = setInterval(() => this.#showFreshness(), 500)
    this.signal.addEventListener('abort', () => clearInterval(timer))
    const crash = () => { this.#freshness.hasCrashed = true }
    addEventListener('error', (event) => event.error && crash(), { signal: this.signal })
    addEventListener('unhandledrejection', crash, { signal: this.signal })
  }

  get signal() {
    return this.#ended.signal
  }

  end() {
    if (!this.signal.aborted) render(null, $('freshness'))
    this.#ended.abort()
  }

  /** The key keeps one view from inheriting the elements of another, with what was typed into them. */
  draw(...children) {
    if (this.signal.aborted) return
    render([h('div', { id: 'freshness', role: 'status' }), h(Fragment, { key: this }, children)], $('view'))
    this.#showFreshness()
  }

  #showFreshness() {
    if (!this.signal.aborted) render(this.#freshness.notices(), $('freshness'))
  }

  /**
   * Reads data for this view. The page reports a read that is slow, has failed or lacks some nodes, until the next read of
   * the same `source` succeeds. A view that shows two reads of one path gives each read its own source.
   */
  ask(path, given = {}, source = path) {
    const answer = this.#freshness.track(source, ask(path, given, this.signal))
    this.#showFreshness()
    return answer.finally(() => this.#showFreshness())
  }

  /** Change the address of this view, without a new one. */
  remember(given) {
    this.given = given
    if (!this.signal.aborted) history.replaceState(null, '', link(this.view, given))
  }

  /**
   * Call `act` now, and again after so long. What is costly for the node is done less often: it then rests `rests` times
   * as long as the faster of the last two answers took, or until an outage ends. A page that nobody sees rests, too.
   */
  async every(ms, act, rests = 1) {
    let tookBefore = 0
    while (!this.signal.aborted) {
      const began = performance.now()
      const { recoveries } = this.#freshness
      if (!document.hidden) await this.attempt(act)
      const took = performance.now() - began
      const restsUntil = began + took + Math.min(rests * took, rests * tookBefore, 300_000)
      tookBefore = took
      do await pause(ms, this.signal)
      while (!this.signal.aborted && performance.now() < restsUntil && recoveries === this.#freshness.recoveries)
    }
  }

  /** What `act` returns. If the node refuses it, its reason is shown, and nothing is returned. */
  async attempt(act) {
    try {
      return await act()
    } catch (error) {
      if (error.isChange) say(sentence(error.message)) // also if the user has left the view
      if (this.signal.aborted) return undefined
      if (!(error instanceof Refused)) throw error
      if (error.status === 401 || error.status === 403) await this.#checkRights()
      return undefined
    }
  }

  /** As `attempt`, but returns the reasons why a change was refused, for a view that shows them in their place. None means success. */
  async reasons(act) {
    let reasons = []
    await this.attempt(async () => {
      try {
        await act()
      } catch (error) {
        if (error instanceof Refused) reasons = error.reasons
        if (!(error instanceof Refused) || [401, 403].includes(error.status) || this.signal.aborted) throw error
      }
    })
    return reasons
  }

  async #checkRights() {
    const rights = await ask('api/rights').catch(() => this.rights)
    if (JSON.stringify(rights) !== JSON.stringify(this.rights)) this.#again()
  }
}

/** @returns {Promise<void>} */
const pause = (ms, signal) => new Promise((resolve) => {
  const end = () => {
    clearTimeout(timer)
    signal.removeEventListener('abort', end)
    resolve()
  }
  const timer = setTimeout(end, ms)
  signal.addEventListener('abort', end)
})

let saying

/** Reports the outcome of an action for a few seconds. */
export function say(text) {
  clearTimeout(saying)
  render(text && h('p', {}, text), $('news'))
  if (text) saying = setTimeout(() => say(''), 6000)
}
