/** Checks the form of what a page posts. */

import { safeValidateUIMessages } from 'ai'
import { quoted, typeOf } from '../arguments.js'
import { isMessage } from '../conversation-log.js'
import { checkTurnId } from '../conversation.js'

const RESERVED_TURN_IDS = ['turns', 'deletions'] // their answers would be streams of the conversation NAME/answers
const CLAIM_LENGTH_MAX = 16384 // some providers put a signature into a call's id

export class BadTurn extends TypeError {
  constructor(message, status = 400) {
    super(message)
    this.status = status
  }
}

export function stale(reason) {
  return new BadTurn(`a turn must follow the conversation as it is now, but ${reason}`, 409)
}

export async function bodyOf(request) {
  const type = request.headers.get('content-type') // another site's form can't send this one
  if (!/^application\/json\b/i.test(type)) {
    throw new BadTurn(`Content-Type must be application/json, got ${quoted(type)}`)
  }
  const text = await request.text()
  try {
    return JSON.parse(text)
  } catch (error) {
    throw new BadTurn(`the body must be JSON: ${error.message}`)
  }
}

export async function checkBody(body) {
  const { turn, messages } = body ?? {}
  checkIds(turn)
  if (turn.claim !== undefined) return checkClaim(turn.claim)
  checkFields(turn)
  if (!Array.isArray(messages)) throw new BadTurn(`messages must be a list, got ${typeOf(messages)}`)
  await checkMessages([turn.question, ...(turn.earlier ?? []), ...(turn.answered ?? []), ...messages])
  if (turn.resumes && turn.question.role !== 'assistant') {
    throw new BadTurn("the question of a turn that resumes must be the assistant's message, got the user's")
  }
}

function checkIds(turn) {
  try {
    checkTurnId(turn?.id)
    if (turn.replaces !== undefined) checkTurnId(turn.replaces)
  } catch (error) {
    throw new BadTurn(error.message)
  }
  if (RESERVED_TURN_IDS.includes(turn.id)) throw new BadTurn(`a turn's id must not be ${quoted(turn.id)}`)
}

function checkClaim(claim) {
  for (const field of ['toolCallId', 'page']) {
    const value = claim?.[field]
    const isValid = typeof value === 'string' && value !== '' && value.length <= CLAIM_LENGTH_MAX
    if (!isValid) throw new BadTurn(`a claim's ${field} must have 1 to ${CLAIM_LENGTH_MAX} characters, got ${quoted(value)}`)
  }
}

function checkFields(turn) {
  if (turn.after === undefined) throw new BadTurn("a turn's after must be a message's id or null, got none: reload the page")
  const strings = { after: 'string', digest: 'string', drops: 'string', epoch: 'string' }
  const types = { ...strings, resumes: 'boolean', skipsAnswer: 'boolean', earlier: 'Array', answered: 'Array' }
  for (const [field, type] of Object.entries(types)) {
    const value = turn[field]
    const given = Array.isArray(value) ? 'Array' : typeof value
    if (value != null && given !== type) throw new BadTurn(`a turn's ${field} must be of the type ${type}, got ${quoted(value)}`)
  }
}

async function checkMessages(messages) {
  const areValid = messages.every(isMessage) && (await safeValidateUIMessages({ messages })).success
  if (!areValid) throw new BadTurn('the question and all messages must be UIMessages of the user or the assistant')
}
