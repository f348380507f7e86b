// What a backend and a page need to use an app, and the rotation of its secret.
//
// A node tells a secret once, in its answer to the change. It is kept in a variable until this view is left, and
// is shown only while it is the app's secret.

import { post } from './api.js'
import { appLink, appPath, confirmed, problems, readOnly } from './app-parts.js'
import { copyButton } from './copy.js'
import { h } from './dom.js'

const BUILT_IN_SECRET = 'app-secret'
const ANSWER = 'answers/7'

const lines = (prefix, values) => Object.entries(values).map(([name, value]) => `${prefix}${name}=${quoted(value)}`).join('\n')
const quoted = (value) => (/^[\w.:[\]-]*$/.test(value) ? value : JSON.stringify(value).replaceAll('$', '\\$'))
const variables = ({ id, key, secret, host, port, scheme }) => ({ APP_ID: id, APP_KEY: key, APP_SECRET: secret, HOST: host, PORT: port, SCHEME: scheme })
const pythonStream = ({ prefix, stream_prefix: own }) => (own === `${prefix}stream:` ? `app.stream(bus, "${ANSWER}")` : `bus.stream(${JSON.stringify(own + ANSWER)})`)
const SNIPPETS = {
  'Laravel .env': (it) => `BROADCAST_CONNECTION=reverb\n${lines('REVERB_', variables(it))}\n\n${
    ['APP_KEY', 'HOST', 'PORT', 'SCHEME'].map((name) => `VITE_REVERB_${name}="\${REVERB_${name}}"`).join('\n')}`,
  'Other backends': (it) => lines('PUSHER_', variables(it)),
  'pusher-js': ({ key, host, port, scheme }) => `const pusher = new Pusher("${key}", {
  cluster: "none",
  wsHost: "${host}",
  wsPort: ${port},
  wssPort: ${port},
  forceTLS: ${scheme === 'https'},
  enabledTransports: ["ws", "wss"],
});`,
  'Answers in Python': ({ key, secret, settings }) => `from riverbus import sync
from riverbus.contrib.pusher import App

app = App("${key}", ${JSON.stringify(secret)}, prefix=${JSON.stringify(settings.prefix)})

with sync.connect(REDIS_URL) as bus:  # of your nodes
    stream = ${pythonStream(settings)}
    with stream.writer(again="restart") as answer:
        for text in ("Hel", "lo"):
            answer.append({"text": text})

# For the page:
token = app.token("ann", read=["${ANSWER}"])`,
  'Answers in Node.js': ({ streams, secret }) => `import { writeStream } from "riverbus/server";

const url = "${streams}/${ANSWER}";
const secret = ${JSON.stringify(secret)};
await writeStream(url, { secret, again: "restart" }, async (answer) => {
  for (const text of ["Hel", "lo"]) await answer.append({ text });
});`,
  'Answers in a page': ({ streams }) => `import { readStream } from "riverbus";

const answer = readStream("${streams}/${ANSWER}", {
  token, // from your backend
  onRestart: () => output.replaceChildren(),
});
for await (const message of answer) output.append(message.text);`,
}

let revealed = null

/** Opens the setup of an app that was just added or has a new secret. */
export function reveal(app) {
  revealed = app
  location.hash = appLink(app.id, { part: 'setup', fresh: Date.now() }) // another address also if the setup is open
}

export function setupPart(page, shown) {
  let own = null // the answer that told this view a secret
  if (revealed?.id === shown.id) {
    own = revealed
    shown.update(revealed)
    confirmed(revealed.has_old_secret ? 'The app has a new secret.' : 'The app was added.', revealed)
  }
  revealed = null
  page.remember({ id: shown.id, part: 'setup' })
  let [chosen] = Object.keys(SNIPPETS)
  let reasons = []

  /** The node refuses the change unless it still has the secret of `basis`, or else that of the app as it is shown. */
  const change = (question, given, then, basis = null) => async () => {
    const expected = { secret_id: (basis ?? shown.app).secret_id }
    if (!confirm(question)) return
    reasons = await page.reasons(async () => then(await post(appPath(shown.id), { ...given, expected })))
    shown.draw()
  }
  const rotate = change('Generate a new secret? The current secret remains valid until you drop it.', { rotate: true }, reveal)
  const replace = change('Replace the new secret? The old secret remains valid, and backends that already use the new secret will be rejected.',
    { rotate: true, keep_old_secret: true }, reveal)
  const drop = change('Drop the old secret? Backends that still use it will be rejected.', { drop_old_secret: true }, (app) => {
    shown.update(app)
    confirmed('The old secret was dropped.', app)
  }, own) // the operator relies on the backends having the secret that was shown here

  return () => {
    const { app } = shown
    if (!app) return null
    const secret = own && own.secret_id === app.secret_id ? own.secret : null
    const known = secret ?? (app.source === 'built-in' ? BUILT_IN_SECRET : null)
    const snippet = SNIPPETS[chosen]({ ...app, ...placeOf(app.http), secret: known ?? 'your-secret' })
    return h('div', { class: 'setup' },
      h('section', { class: 'stack' },
        h('h2', {}, 'Credentials'),
        secret && h('p', { class: 'notice', role: 'status' }, h('b', {}, 'Copy the secret now.'), ' It is not shown again once you leave this page.'),
        own && !secret && h('p', { class: 'notice refused', role: 'alert' }, h('b', {}, 'Someone else has replaced the secret that was shown here.'), ' Do not use it.'),
        h('dl', { class: 'credentials' }, credential('ID', app.id), credential('Key', app.key), credential('Secret', known), credential('Streams', app.streams)),
        readOnly(app) || rotation(app, rotate, replace, drop),
        problems(reasons)),
      h('section', { class: 'stack' },
        h('div', { class: 'head' }, h('h2', {}, 'Connect'), copyButton(snippet, chosen)),
        h('div', { class: 'chips', role: 'group', 'aria-label': 'Settings for' }, Object.keys(SNIPPETS).map((name) =>
          h('button', { type: 'button', 'aria-pressed': name === chosen, onclick: () => { chosen = name; shown.draw() } }, name))),
        h('pre', { class: 'payload', tabindex: 0 }, snippet),
        h('p', { class: 'soft' }, 'The host and port are those of one node. If you use a proxy or load balancer, enter its address instead. Then open ',
          h('a', { href: appLink(app.id) }, 'the log'), ', and load your page.')))
  }
}

function placeOf(http) {
  const { hostname: host, port, protocol } = new URL(http)
  return { host, port: port || (protocol === 'https:' ? '443' : '80'), scheme: protocol.slice(0, -1) }
}

const credential = (name, value) => h('div', {}, h('dt', {}, name),
  h('dd', {}, value ? [h('code', {}, value), copyButton(value, name)] : h('span', { class: 'soft' }, 'Not shown.')))

const rotation = (app, rotate, replace, drop) => (app.has_old_secret
  ? [h('p', {}, 'The old secret still works. Drop it once every backend has the new one. If you have lost the new secret, replace it.'),
      h('p', {}, h('button', { type: 'button', class: 'danger', onclick: drop }, 'Drop the old secret'), ' ',
        h('button', { type: 'button', class: 'plain', onclick: replace }, 'Replace the new secret'))]
  : [h('p', { class: 'soft' }, 'If the secret is lost or has leaked, rotate it. No client is disconnected.'), h('p', {}, h('button', { type: 'button', class: 'plain', onclick: rotate }, 'Rotate the secret'))])
