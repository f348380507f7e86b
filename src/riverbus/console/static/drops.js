// Everything that the nodes gave up: messages that did not reach somebody, and connections that were ended.

import { h } from './dom.js'
import { count, duration, many } from './figures.js'
import { isReliable } from './freshness.js'
import { name } from './names.js'
import { link } from './page.js'

const REASONS = {
  window_passed: ['Subscribers needed messages that were no longer retained', 'They received a gap notification or were disconnected. Retain more history, unless the messages were trimmed or erased.'],
  restore_gap: ['Subscribers read past the point of a restore', 'Messages from after the backup, or from an earlier cluster, are lost. The subscribers received a gap notification or were disconnected. Retaining more history would not help.'],
  unsubscribed_behind: ['Subscribers unsubscribed before they had caught up', 'The remaining messages were not delivered to them.'],
  too_many_cursors: ['Slow subscribers were behind in too many channels', 'They were disconnected. Use narrower patterns.'],
  replies_unread: ['Clients did not read their replies', 'They were disconnected.'],
  commands_abandoned: ['Clients disconnected before their commands were executed', 'Commands that made no progress were dropped.'],
  clients_memory: ['Clients used too much of a node’s memory', 'The clients that used the most were disconnected.'],
  user_revoked: ['Clients lost their permissions', 'They were disconnected.'],
  access_unconfirmed: ['A node could not confirm the access of its clients', 'It could not catch up with the log. Authorized clients were disconnected, so that they try another node.'],
  client_killed: ['An operator disconnected clients', 'The request came from CLIENT KILL or the console.'],
  protocol_error: ['Clients violated the protocol', 'Their input could not be parsed, so they were disconnected.'],
  node_stopping: ['A node, worker or edge was stopping', 'Its clients were disconnected, so that they try another node.'],
  monitor_slow: ['MONITOR clients did not keep up', 'They were disconnected.'],
  api_unsigned: ['Backend requests were not authorized', 'Their signature, secret or token was missing or rejected. The app’s log, under Apps, shows the reason.'],
  api_crowded: ['Backends had too many connections', 'The oldest connections were closed.'],
  events_unread: ['Subscribers may have missed keyspace events', 'They were disconnected, because these events cannot be replayed.'],
  relay_dropped: ['Messages with durability “none” did not reach another node', 'The node was disconnected or did not keep up.'],
  fleeting_unread: ['Subscribers may have missed messages with durability “none”', 'They were disconnected, because these messages cannot be replayed.'],
  cursors_unsaved: ['The last offsets of durable subscribers were not saved', 'The subscribers may receive some messages twice.'],
  lapses_forgotten: ['Expired durable offsets were forgotten', 'There were too many. Subscribers that return receive no gap notification.'],
  cursors_evicted: ['Offsets of durable subscribers were evicted', 'There were too many. Subscribers that were disconnected start with new messages.'],
  node_unfit: ['A node could not deliver messages', 'Its listeners were disconnected, so that they try another node.'],
  durable_unavailable: ['Durable subscribers found no leader', 'They were disconnected, so that they try another node.'],
  home_lost: ['An edge lost its upstream node', 'Clients with a command in flight, a transaction or a durable name were disconnected.'],
  pop_undelivered: ['Popped elements may be lost', 'The clients had disconnected, and the elements could not be put back.'],
  memory_unconfirmed: ['Messages with durability “memory” were not confirmed on disk in time', 'They had already been acknowledged.'],
  history_unreadable: ['A node could not read the history that subscribers needed', 'The subscribers received an error and were disconnected.'],
  page_silent: ['Browsers did not respond to pings', 'They were disconnected.'],
  page_refused: ['Browser connections were refused', 'The app is unknown, is disabled or does not allow their origin, or the node had no quorum.'],
  page_unsigned: ['Browsers were not authorized', 'Their token or signature was missing or rejected. The app’s log, under Apps, shows the reason.'],
  pages_full: ['The limit on browser connections was reached', 'Some browsers were told to reconnect, so that they can try another node.'],
  web_overloaded: ['A node was too busy for new browsers', 'The browsers will retry. Add workers, edges or nodes.'],
  pages_fast: ['Too many browsers connected from one address at once', 'Some were told to retry shortly.'],
  web_oversized: ['Messages, URLs or headers from browsers were too long', 'The clients were disconnected, and may be retrying repeatedly.'],
  web_access_ended: ['Browsers lost their access', 'They were disconnected after a ban, a removal or a revocation.'],
  web_failed: ['Browsers were disconnected with an error', 'The app’s log, under Apps, shows the reason.'],
  token_expired: ['The tokens of browsers expired', 'The browsers were disconnected. Renew each token before it expires.'],
  app_changed: ['An app was removed, disabled or changed', 'Its browsers were disconnected.'],
  presence_full: ['The presence table was full', 'Members were rejected, or users appeared offline until there was free capacity.'],
  members_full: ['Presence channels were full', 'Subscriptions were rejected.'],
  client_events_fast: ['Browsers sent too many events', 'Some events were rejected.'],
  events_fast: ['Backends published too many events', 'Some events were rejected.'],
  event_large: ['Events were too large', 'They were rejected.'],
  web_offsets_full: ['Browsers cannot resume by name', 'The table for their offsets was full. Raise limits.retained.'],
  revocations_full: ['Tokens were not revoked', 'There were too many revocations in a day. Raise limits.retained.'],
  apps_full: ['Apps were not added', 'The cluster has reached its limit on apps, or on the IDs of removed apps.'],
  hook_refused: ['Webhook events were dropped', 'The backend did not accept them within the retry period, or too many were waiting.'],
}

export function drops(page) {
  let before = null
  page.every(2000, async () => {
    const { nodes, silent } = await page.ask('api/status')
    const gaps = page.rights.may_operate ? Object.values((await page.ask('api/gaps')).nodes).flat() : []
    const found = {}
    for (const [node, status] of Object.entries(nodes)) {
      for (const [where, sessions] of [[`node ${node}`, status.sessions], [`edges of node ${node}`, status.gateways?.at_edges]]) {
        for (const [reason, number] of Object.entries(sessions?.dropped ?? {})) {
          if (number) (found[reason] ??= []).push([where, number])
        }
      }
    }
    const sums = Object.fromEntries(Object.entries(found).map(([reason, each]) => [reason, each.reduce((sum, [, number]) => sum + number, 0)]))
    const reasons = Object.keys(sums).sort((a, b) => sums[b] - sums[a])
    before ??= sums
    page.draw(
      h('h1', {}, reasons.length || !isReliable({ silent }) ? 'Dropped messages and connections' : 'Nothing was dropped'),
      h('p', { class: 'soft' }, reasons.length
        ? 'Counted since each node started. Clients that missed something were notified or disconnected.'
        : 'The responding nodes and their edges have not dropped any message or connection since they started.'),
      h('div', { class: 'rows drops' }, reasons.map((reason) => {
        const [title, text] = REASONS[reason] ?? [reason, '']
        const more = sums[reason] - (before[reason] ?? 0)
        return h('div', { class: 'row', key: reason },
          h('span', { class: 'number' }, count(sums[reason])),
          h('span', {}, h('b', {}, title), h('small', {}, text)),
          h('span', { class: 'minor' }, found[reason].map(([where, number]) => `${where}: ${count(number)}`).join(', ')),
          h('span', { class: 'when' }, more > 0 && h('b', { class: 'bad' }, `${many(more, 'more', 'more')} since you opened this page`)))
      })),
      gaps.length > 0 && [h('h2', {}, 'Subscribers that missed messages'),
        h('p', { class: 'soft' }, 'Each node lists only its most recent cases.'),
        h('div', { class: 'rows groups gaps' }, gaps.sort((a, b) => a.ago_s - b.ago_s).map(gap))])
  })
}

const gap = ({ client, channel, needed_s: needed, ago_s: ago }) => h('a', { class: 'row', href: link('channel', { channel }) },
  h('span', { class: 'name' }, name(channel), h('small', {}, name(client))),
  h('span', {}, `needed a history of ${duration(needed * 1000)}`),
  h('span', { class: 'when' }, `${duration(ago * 1000)} ago`))
