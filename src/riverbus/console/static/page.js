// What all views share: their addresses, how they ask again and again, and the notice at the foot of the page.

import { Refused, ask, isAnswering } from './api.js'
import { Fragment, h, render } from './dom.js'

const $ = (id) => document.getElementById(id)

export const link = (view, given = {}) => `#/${view}?${new URLSearchParams(given)}`.replace(/\?$/, '')

/** A note for a view that adds up the nodes' answers, if some are missing. */
export const unheard = (silent) => Object.keys(silent).length > 0
  && h('p', { class: 'bad' }, `This may be incomplete: no response from node ${Object.keys(silent).join(' and ')}.`)

/** One view, from when it is opened until another one is. */
export class Page {
  #ended = new AbortController()
  #again

  /** `given`: what its address says. `again` starts the console anew, for somebody whose rights have changed. */
  constructor(view, given, rights, again) {
    this.view = view
    this.given = given
    this.rights = rights
    this.#again = again
  }

  get signal() {
    return this.#ended.signal
  }

  end() {
    this.#ended.abort()
  }

  /** The key keeps one view from inheriting the elements of another, with what was typed into them. */
  draw(...children) {
    if (!this.signal.aborted) render(h(Fragment, { key: this }, children), $('view'))
  }

  /** Change the address of this view, without a new one. */
  remember(given) {
    this.given = given
    if (!this.signal.aborted) history.replaceState(null, '', link(this.view, given))
  }

  /**
   * Call `act` now, and again after so long. What is costly for the node is done less often: it then rests `rests` times
   * as long as the answer took. A page that nobody sees rests, too.
   */
  async every(ms, act, rests = 1) {
    while (!this.signal.aborted) {
      const began = performance.now()
      if (!document.hidden) await this.attempt(act)
      const took = performance.now() - began
      await pause(Math.max(ms, Math.min(rests * took, 300_000)), this.signal)
    }
  }

  /** What `act` returns. If the node refuses it, its reason is shown, and nothing is returned. */
  async attempt(act) {
    try {
      const result = await act()
      lose(!isAnswering)
      return result
    } catch (error) {
      if (this.signal.aborted) return undefined
      if (!(error instanceof Refused)) throw error
      if (error.status === 0) lose(true)
      else if (error.status === 401 || error.status === 403) await this.#checkRights(error)
      else say(error.message)
      return undefined
    }
  }

  /** As `attempt`, but returns the reasons of a refusal, for a view that shows them in their place. None means success. */
  async reasons(act) {
    let reasons = []
    await this.attempt(async () => {
      try {
        await act()
      } catch (error) {
        if (error instanceof Refused) reasons = error.reasons
        if (!(error instanceof Refused) || [0, 401, 403].includes(error.status)) throw error
      }
    })
    return reasons
  }

  async #checkRights(error) {
    const rights = await ask('api/rights').catch(() => this.rights)
    if (JSON.stringify(rights) === JSON.stringify(this.rights)) say(error.message)
    else this.#again()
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

let isLost = false

/** The node has not answered, or answers again. */
export function lose(isLostNow) {
  if (isLost === isLostNow) return
  isLost = isLostNow
  say(isLost ? 'The node is not responding. Retrying …' : '', isLost)
}

let saying

export function say(text, stays = false) {
  clearTimeout(saying)
  render(text && h('p', {}, text), $('news'))
  if (text && !stays) saying = setTimeout(() => say(''), 6000)
}
