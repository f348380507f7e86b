/** Writes one attempt of an answer whose stream it has taken: what is kept of earlier attempts, and then the model's chunks. */

import { isToolUIPart } from 'ai'
import { baseOf } from '../ai-messages.js'
import { finalFailure, isExhausted, isFinal, isLoss, isRefused, isTimeout, report } from './failures.js'
import { Guard } from './guard.js'
import { Snapshot, indexOf, promptOf } from './history.js'
import { Journal, JournalWriter } from './journal.js'
import { keptChunks } from './kept.js'
import { Output } from './output.js'
import { messagesFor } from './posted.js'
import { readUnrecorded } from './records.js'
import { telemetry } from './telemetry.js'
import { asJson, isApproved, lastStepOf, messageOf } from './transcript.js'
import { StreamError } from '../retries.js'

export class AnswerAttempt {
  failure // `{ isFinal, isExhausted }`, once the app has been told of it
  #job
  #answer
  #journalWriter
  #journal = new Journal() // of the earlier attempts
  #hasCalledGenerate = false
  #mayVary = false // `generate` has read `attempt`, so the next attempt may send another request

  constructor(job, answer) {
    this.#job = job
    this.#answer = answer
    this.number = answer.attempt
    this.#journalWriter = new JournalWriter(job.chat.store, job.turn.id, answer.attempt)
    this.guard = new Guard(job.chat, job.turn, answer, this.#journalWriter, () => job.onLateResult())
  }

  async write() {
    const { guard } = this
    try {
      await this.#write()
    } catch (thrown) {
      guard.fail(thrown)
      if (guard.isStopped) return
      const error = guard.signal.reason
      if (!isLoss(error) && !this.#answer.signal.aborted) await this.#recordFailure(error)
      throw error
    } finally {
      await guard.close()
    }
  }

  async #write() {
    const { chat, turn } = this.#job
    const log = await this.#readPast()
    const snapshot = await Snapshot.take(chat, log, await readUnrecorded(chat, log, turn))
    const before = snapshot.before(turn)
    if (!before) {
      await chat.store.stopAnswer(turn.id)
      throw new StreamError('superseded', 'a later turn has replaced this answer')
    }
    if (this.#journal.forbidsAttempts) throw finalFailure('an earlier attempt has ended this answer for good')
    await this.#checkPrevious()

    const kept = keptChunks(turn.question, this.#journal, chat.safeToRepeat)
    const message = await messageOf(turn, kept)
    const lacksStart = kept.length > 0 && kept[0].type !== 'start'
    await this.guard.keep(lacksStart ? [{ type: 'start', messageId: message.id }, ...kept] : kept, message)
    const goesOn = kept.length > 0 || turn.resumes
    const naming = { ...namingOf(snapshot, turn, kept.length ? message : undefined), hasStarted: kept.length > 0 }
    if (goesOn && waitsForPage(message)) return new Output(finishOnly(), this.guard).pipe(naming)
    await this.#generate(await messagesFor(this.#job, before, message), naming)
  }

  /** Reads the journal, and returns the log. Both must be read after the take, unless this is the first attempt. */
  async #readPast() {
    const { chat, turn, log } = this.#job
    if (this.number === 1) return log
    const [journal, newest] = await Promise.all([Journal.read(chat.store, turn.id), chat.store.readLog()])
    if (!newest.turns.has(turn.id)) throw new StreamError('absent', 'the conversation was deleted')
    this.#journal = journal
    return newest
  }

  /** Throws if a late job has restarted the answer that this turn continues. That job may run the same calls. */
  async #checkPrevious() {
    const { chat, turn } = this.#job
    if (turn.continuesAttempt === undefined) return
    const { attempt } = await chat.store.readAnswerState(turn.continues)
    if (attempt <= turn.continuesAttempt) return
    await this.#journalWriter.write({ type: 'unguarded' })
    await chat.store.stopAnswer(turn.continues)
    throw finalFailure('another job has gone on with this answer at the same time')
  }

  async #generate(messages, naming) {
    const { guard } = this
    const { generate, body, turn } = this.#job
    const { context, integration } = telemetry()
    const readNumber = () => {
      this.#mayVary = true
      return this.number
    }
    const given = {
      messages: await promptOf(messages),
      abortSignal: guard.signal,
      get attempt() {
        return readNumber()
      },
      body: { ...body, messages, turn: asJson(turn) },
      telemetry: integration,
    }
    await guard.expectApproved()
    this.#hasCalledGenerate = true
    await context.run({ guard }, async () => new Output(await Promise.race([generate(given), guard.whenWithheld]), guard).pipe(naming))
  }

  /** Records a failure before the stream ends, so that whoever sees the end finds its wording. */
  async #recordFailure(error) {
    await this.guard.providerCalls.onFailure(error)
    const hasTimedOut = this.#hasCalledGenerate && isTimeout(error)
    const final = isFinal(error) || hasTimedOut || this.guard.isUnguarded || (isRefused(error) && !this.#mayVary)
    this.failure = { isFinal: final, isExhausted: isExhausted(error) && !this.#mayVary }
    const wording = await report(error, this.#job.onError)
    const isNews = final || (wording !== undefined && wording !== this.#journal.errorText)
    if (isNews && !this.#journal.hasFailedForGood) await this.#journalWriter.write({ type: 'failure', final, error: wording })
  }
}

/** Returns the `id` of a turn's message if that is settled, or else `chooseId`, which gets the model's proposal. */
function namingOf(snapshot, turn, kept) {
  const recorded = snapshot.answerOf(turn)?.message
  if (kept) return { id: kept.id }
  if (recorded?.parts.length) return { id: recorded.id } // the database may have it
  const { id } = baseOf(turn)
  const hasFixedId = turn.messageId || turn.after === undefined // version 0.6 stored no `after`, and always used TURN-answer
  if (turn.question.role === 'assistant' || hasFixedId) return { id }
  const isFree = (proposed) => typeof proposed === 'string' && proposed !== '' && indexOf(snapshot.messages, proposed) < 0
  return { chooseId: (proposed) => (isFree(proposed) ? proposed : id) }
}

/** Returns whether a message can only go on with an approval, or with the output of a page's tool. */
function waitsForPage(message) {
  const calls = lastStepOf(message).filter(isToolUIPart)
  return !calls.some(isApproved) && calls.some(({ state }) => ['approval-requested', 'input-available'].includes(state))
}

async function* finishOnly() {
  yield { type: 'finish', finishReason: 'tool-calls' }
}
