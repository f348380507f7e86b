// Consumer groups: what waits for them, and who holds what.

import { post } from './api.js'
import { h } from './dom.js'
import { count, duration, many } from './figures.js'
import { absent } from './freshness.js'
import { name } from './names.js'
import { link, say } from './page.js'
import { escapeLine } from './text.js'

const GROUPS_MAX = 1000 // the most that one node reports

export const groups = (page) => (page.given.stream ? one(page) : all(page))

function all(page) {
  page.every(2000, async () => {
    const answer = await page.ask('api/groups', { limit: GROUPS_MAX })
    const found = Object.values(answer.nodes).flat().sort((a, b) => b.pending + (b.lag ?? 0) - a.pending - (a.lag ?? 0))
    const isCut = Object.values(answer.nodes).some((each) => each.length === GROUPS_MAX)
    page.draw(
      h('h1', {}, 'Consumer groups'),
      found.length > 0 && h('p', { class: 'soft' }, isCut
        ? `Showing ${many(found.length, 'group')}. There may be more, because each node reports only the ${count(GROUPS_MAX)} with the largest backlog.`
        : `${many(found.length, 'group')}.`),
      !found.length && h('p', { class: 'soft' }, absent(answer, 'No consumer group was found. Create one with XGROUP CREATE.')),
      h('div', { class: 'rows groups' }, found.map((group) =>
        h('a', { class: 'row', key: `${group.database} ${group.stream} ${group.group}`, href: link('groups', { stream: group.stream, group: group.group, database: group.database }) },
          h('span', { class: 'name' }, name(group.group), h('small', {}, ' of ', name(group.stream), group.database > 0 && ` in database ${group.database}`)),
          h('span', {}, group.lag === null ? 'backlog unknown' : `${count(group.lag)} waiting`),
          h('span', {}, `${count(group.pending)} pending`),
          h('span', { class: 'minor' }, many(group.consumers, 'consumer')),
          h('span', { class: 'when' }, worry(group))))))
  })
}

function worry({ waits_s: waits, silent_s: silent, oldest_s: oldest, oldest_consumer: holder, lag }) {
  if (lag && (silent === null || silent > 60)) return h('b', { class: 'bad' }, silent === null ? 'no consumer is reading' : `no consumer has read for ${duration(silent * 1000)}`)
  if (oldest !== null && oldest > 60) return h('b', { class: 'bad' }, name(holder), ` has held an entry for ${duration(oldest * 1000)}`)
  return waits !== null && waits > 1 ? `waiting for ${duration(waits * 1000)}` : ''
}

function one(page) {
  const { stream, group = '', database = '0' } = page.given
  const isLinked = database === '0' // the console reads no history of other databases

  async function claim({ id, consumer: holder }, consumers) {
    const consumer = prompt(`Reassign ${id} to which consumer?`, escapeLine(consumers.find((each) => each.name !== holder)?.name ?? ''))
    if (!consumer) return
    if (await page.attempt(() => post('api/claim', { stream, database, group, id, consumer }))) say(`${id} was reassigned to ${consumer}.`)
    await page.attempt(poll)
  }

  async function poll() {
    const answer = await page.ask('api/group', { stream, database, group })
    const { consumers, pending, pending_count: pendingCount } = answer
    page.draw(
      h('p', { class: 'path' }, h('a', { href: link('groups') }, 'Consumer groups')),
      h('h1', { class: 'name' }, name(group)),
      h('p', { class: 'soft' }, 'reads ', isLinked ? h('a', { href: link('channel', { channel: stream }) }, name(stream)) : [name(stream), ` in database ${database}`]),
      h('h2', {}, 'Consumers'),
      !consumers.length && h('p', { class: 'soft' }, absent(answer, 'None yet.')),
      h('div', { class: 'rows entries' }, consumers.map((each) => h('div', { class: 'row', key: each.name },
        h('span', { class: 'name' }, name(each.name)),
        h('span', {}, `${count(each.pending)} pending`),
        h('span', { class: 'minor' }),
        h('span', { class: 'when' }, each.inactive < 0 ? 'never received an entry' : `received an entry ${duration(each.inactive)} ago`)))),
      pending.length > 0 && [
        h('h2', {}, 'Pending entries'),
        pending.length < pendingCount && h('p', { class: 'soft' }, `Showing the oldest ${count(pending.length)} of ${count(pendingCount)}.`),
        h('div', { class: 'rows entries pending' }, pending.map((each) => h('div', { class: 'row', key: each.id },
          h('a', { class: 'name', href: isLinked && link('message', { channel: stream, id: each.id }) }, each.id),
          h('span', {}, each.consumer ? name(each.consumer) : 'released'),
          h('span', { class: 'minor' }, `delivered ${each.deliveries === 1 ? 'once' : `${count(each.deliveries)} times`}`),
          h('span', { class: 'when' }, each.idle < 0 ? '' : `held for ${duration(each.idle)}`),
          h('button', { type: 'button', class: 'plain', 'aria-label': `Reassign to another consumer: ${each.id}`, onclick: () => claim(each, consumers) }, 'Reassign …'))))])
  }

  page.every(2000, poll)
}
