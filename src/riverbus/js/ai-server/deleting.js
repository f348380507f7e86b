/** Deletes a conversation. The new epoch comes first, so whoever writes meanwhile sees it afterwards, and undoes that. */

import { Snapshot, loadMessages, wholeMessages } from './history.js'
import { marksOfUndeleted } from './marks.js'
import { Log, isTurnId, messagesIn } from '../conversation-log.js'
import { answerUrl, deletionsUrl, journalUrl, turnsUrl } from '../conversation.js'
import { randomId } from '../platform.js'

const EPOCH_TTL_S_MIN = 30 * 86400 // a page that has slept must still learn of the deletion

export async function deleteConversation(chat) {
  const { store } = chat
  await store.create(deletionsUrl(store.url), Math.max(store.ttl, EPOCH_TTL_S_MIN))
  const epoch = randomId()
  await store.append(deletionsUrl(store.url), { epoch })
  const log = await store.readLog()
  await removeLog(store)
  if (!chat.load) return
  await noteDeleted(store, epoch, [...log.deletedMarks, ...log.unconfirmedSaves().flatMap(({ marks }) => marks)])
  const before = [...(await loadMessages(chat))] // a copy, since `save` may empty the app's list
  if (!before.length && !log.awaitsDatabase) return
  await chat.save([])
  await noteDeleted(store, epoch, marksOfUndeleted(before, await loadMessages(chat)))
}

/** Begins the next log with the marks of deleted versions, which a lagging `load` may still return. */
async function noteDeleted(store, epoch, marks) {
  if (!marks.length) return
  await store.createLog()
  await store.appendToLog({ type: 'deleted', epoch, marks: [...new Set(marks)] })
}

/** Removes what a turn has written during a deletion. The log stays if the conversation is in use again. */
export async function undoTurn({ store }, entry, epoch) {
  await removeStreamsOf(store, [entry])
  const entries = await store.readEntries()
  if (!entries.some((other) => other?.epoch === epoch)) await removeLog(store)
}

/** Replaces what a save has stored during a deletion with the messages since then. */
export async function undoSave(chat, epoch) {
  const entries = await chat.store.readEntries()
  const log = new Log(entries.filter((entry) => entry?.epoch === epoch || entry?.type === 'answer'))
  await chat.save(await wholeMessages(chat, new Snapshot(log).messages))
}

/** Removes the log last, so that a repeated deletion finds what an interrupted one has left. */
async function removeLog(store) {
  const entries = await store.readEntries()
  await removeStreamsOf(store, entries)
  const since = (await store.readEntries()).slice(entries.length)
  await removeStreamsOf(store, since)
  await store.remove([turnsUrl(store.url)])
}

async function removeStreamsOf(store, entries) {
  const turnIds = entries.map((entry) => entry?.id).filter(isTurnId)
  await store.remove(turnIds.map((id) => answerUrl(store.url, id)))
  await store.remove(turnIds.map((id) => journalUrl(store.url, id)))
  await store.remove(store.urlsOf(entries.flatMap(messagesIn)))
}
