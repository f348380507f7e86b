/**
 * Repeats a page's GET when the log shows that something is missing.
 *
 * A backend that dies leaves an answer unrecorded or unsaved, and the next GET makes up for that. A GET also brings the
 * messages that the app has written to its database directly.
 */

const WAIT_MS = 1000 // and up to as much again, so that one of many pages asks first. It doubles with each GET
const GETS_MAX = 4 // for one cause

export class Reminder {
  #follower
  #cause // that was last seen to
  #checkedTurn

  constructor(follower) {
    this.#follower = follower
  }

  check() {
    if (!this.#follower.backend.opening) return
    if (this.#followsUnknownMessage()) this.#reopen()
    const cause = this.#missing()
    if (cause === this.#cause) return
    this.#cause = cause
    if (cause) this.#remind(cause)
  }

  /** Names the entry that the backend owes, if there is one. */
  #missing() {
    const { log, view, window } = this.#follower
    const unrecorded = view.exchanges.findLast(({ end, entry }) => end && !entry)
    if (unrecorded) return `answer ${unrecorded.turn.id}`
    const unsaved = window.stored && log.turnsSince(log.saved).findLast(({ id }) => log.answers.has(id))
    return unsaved && `save ${unsaved.id}`
  }

  /** Returns whether a new question follows another message than the one before it in this page. */
  #followsUnknownMessage() {
    const { view, window } = this.#follower
    const turn = window.lastQuestionTurn
    if (!window.stored || turn?.after === undefined || turn.id === this.#checkedTurn) return false
    this.#checkedTurn = turn.id
    const ids = view.messages.filter(({ id, parts }) => parts.length || id === turn.after).map(({ id }) => id)
    return (ids[ids.indexOf(turn.question.id) - 1] ?? null) !== turn.after
  }

  async #remind(cause) {
    for (let gets = 0; gets < GETS_MAX; gets++) {
      const waitMs = WAIT_MS * 2 ** gets * (1 + Math.random())
      if (await this.#follower.until(() => this.#cause !== cause, waitMs)) return
      await this.#reopen()
    }
  }

  /** A refusal is no error here: the page shows all that the bus has. */
  #reopen() {
    return this.#follower.backend.reopen(this.#follower.signal).catch(() => {})
  }
}
