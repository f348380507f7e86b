/**
 * What the entries of NAME/turns mean (docs/reference/conversation-format.md). contrib/ai/log.py has the same rules.
 *
 * Nobody locks the log. A writer appends, and reads back whether its entry counts. Any entry may be stored twice.
 */

const TURN_ID = /^[\w-]{1,64}$/
const SAVE_MS_MAX = 600000 // a save without an end is then taken to have died

export function isTurnId(id) {
  return typeof id === 'string' && TURN_ID.test(id)
}

export function isMessage(message) {
  const hasParts = Array.isArray(message?.parts) && message.parts.every((part) => typeof part?.type === 'string')
  return hasParts && typeof message.id === 'string' && ['user', 'assistant'].includes(message.role)
}

/** Returns all messages that an entry holds. */
export function messagesIn(entry) {
  return [entry?.earlier, entry?.question, entry?.message].flat().filter(isMessage)
}

export class Log {
  turns = new Map() // those that count, by id, in their order
  answers = new Map() // the newest entry of the type `answer`, by its turn's id
  saved // the id of the last save that `load` has returned, and that no other has overlapped
  messageIds = new Set() // of all questions and answers
  lastAnswer // the `id` of the message that was recorded last, and whether that id `isNew` in the log
  deletedMarks = [] // identify the versions from before a deletion that `load` may still return
  #length = 0
  #changedAt = new Map() // by a turn's id, the position of its last entry
  #continued = new Set()
  #claims = new Map()
  #saves = new Map()
  #unended = new Set() // of the saves
  #lastEnded
  #lastChangeAt = 0

  constructor(entries = []) {
    for (const entry of entries) this.add(entry)
  }

  /** Takes the next entry. Skips one of an unknown form. */
  add(entry) {
    this.#length += 1
    if (isTurnId(entry?.id)) this.#addTurn(entry)
    else if (entry?.type === 'answer') this.#addAnswer(entry)
    else if (entry?.type === 'claim') this.#addClaim(entry)
    else if (entry?.type === 'save-start') this.#startSave(entry)
    else if (entry?.type === 'save-end') this.#endSave(entry)
    else if (entry?.type === 'save-confirmed') this.#confirmSave(entry)
    else if (entry?.type === 'deleted' && Array.isArray(entry.marks)) this.deletedMarks = this.deletedMarks.concat(entry.marks)
  }

  /** Whether `load` has yet to return a save or a deletion. */
  get awaitsDatabase() {
    return this.deletedMarks.length > 0 || this.unconfirmedSaves().length > 0
  }

  /** Returns the saves that have succeeded, but that `load` has not returned yet. Each has its `id` and `marks`. */
  unconfirmedSaves() {
    const savedAt = this.#positionOf(this.saved)
    return [...this.#saves.values()].filter(({ marks, position }) => marks && position > savedAt)
  }

  /** Returns the page that may run a tool call, if one has asked to. */
  claimant(turnId, toolCallId) {
    return this.#claims.get(`${turnId} ${toolCallId}`)
  }

  /** Returns the turns to apply to what a save has stored: the first that it lacks in whole or part, and all later ones. */
  turnsSince(saveId) {
    const savedAt = this.#positionOf(saveId)
    const turns = [...this.turns.values()]
    const first = turns.findIndex(({ id }) => !this.answers.has(id) || this.#changedAt.get(id) > savedAt)
    return first < 0 ? [] : turns.slice(first)
  }

  /** Returns whether an entry of the type `answer` would replace what the log has for its turn. */
  isNewer(answer) {
    const known = this.answers.get(answer.turn)
    const hasMoreResults = answer.attempt === known?.attempt && answer.results > known?.results
    return !known || answer.attempt > known.attempt || hasMoreResults
  }

  /** Returns whether a save at this time would help. Beside one that runs or has died, a second of the same messages would not. */
  needsSave(time) {
    if (!this.turns.size) return false
    const last = this.#lastEnded
    const hasStoredAll = last && !last.isInDoubt && last.position > this.#lastChangeAt
    if (!hasStoredAll) return true
    return last.isOverlapped && this.#runningSaves(time).length === 0
  }

  /** Returns the saves that have started since the last turn or answer, each with its `time`. */
  savesSinceChange() {
    return [...this.#saves.values()].filter(({ position }) => position > this.#lastChangeAt)
  }

  #positionOf(saveId) {
    return this.#saves.get(saveId)?.position ?? 0
  }

  #addTurn(turn) {
    if (this.turns.has(turn.id) || !isMessage(turn.question)) return
    if (turn.continues !== undefined) {
      const version = `${turn.continues} ${turn.question.id}`
      if (this.#continued.has(version)) return // another device was first
      this.#continued.add(version)
    }
    const drops = turn.drops ?? this.#questionIdOf(turn)
    this.turns.set(turn.id, drops === undefined ? turn : { ...turn, drops })
    this.messageIds.add(turn.question.id)
    this.#onChange(turn.id)
  }

  /** Returns the id of the question that a turn of version 0.6 drops. An edit keeps its question's id by default. */
  #questionIdOf({ replaces, question }) {
    if (!replaces) return undefined
    return this.turns.get(replaces)?.question.id ?? question.id
  }

  #addAnswer(answer) {
    if (!this.isNewer(answer) || !isMessage(answer.message)) return
    this.answers.set(answer.turn, answer)
    this.lastAnswer = { id: answer.message.id, isNew: !this.messageIds.has(answer.message.id) }
    this.messageIds.add(answer.message.id)
    this.#onChange(answer.turn)
  }

  #onChange(turnId) {
    this.#changedAt.set(turnId, this.#length)
    this.#lastChangeAt = this.#length
  }

  #addClaim({ turn, toolCallId, page }) {
    if (!this.claimant(turn, toolCallId)) this.#claims.set(`${turn} ${toolCallId}`, page)
  }

  #startSave({ save, time }) {
    if (this.#saves.has(save)) return
    const running = this.#runningSaves(time)
    for (const other of running) other.isOverlapped = true
    this.#saves.set(save, { id: save, position: this.#length, time, isOverlapped: running.length > 0 })
    this.#unended.add(this.#saves.get(save))
  }

  /** An entry with `marks` also says `failed`, so that version 0.7 keeps applying the turns too. */
  #endSave({ save, failed, marks }) {
    const started = this.#saves.get(save)
    if (!this.#unended.delete(started)) return
    for (const other of this.#unended) other.isInDoubt = true // this one may have written after it
    if (Array.isArray(marks)) started.marks = marks
    else started.isInDoubt ||= failed
    this.#lastEnded = started
    if (!failed) this.#count(started)
  }

  #confirmSave({ save }) {
    const ended = this.#saves.get(save)
    if (ended?.marks && ended.position > this.#positionOf(this.saved)) this.#count(ended)
  }

  #count({ id, isOverlapped }) {
    if (isOverlapped) return
    this.saved = id
    this.deletedMarks = []
  }

  #runningSaves(time) {
    return [...this.#unended].filter((save) => time - save.time < SAVE_MS_MAX)
  }
}
