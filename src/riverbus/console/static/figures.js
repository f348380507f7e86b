// Numbers, times and the names of processes as people read them.

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumFractionDigits: 1 })
const clock = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit' })
const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })

const NAMED = 4 // of a list of processes: a cluster may have hundreds

export const count = (value) => (value < 100_000 ? whole.format(value) : short.format(value))

/** Of messages a second: one that comes every few seconds is not 0. */
export const rate = (value) => (value > 0 && value < 9.95 ? value.toFixed(1) : count(value))

export const many = (number, one, more = `${one}s`) => `${count(number)} ${number === 1 ? one : more}`

export function bytes(value) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  let at = 0
  while (value >= 1000 && at < units.length - 1) [value, at] = [value / 1024, at + 1]
  return `${at && value < 100 ? value.toFixed(1) : whole.format(value)} ${units[at]}`
}

/** Of milliseconds. */
export function duration(ms) {
  if (ms < 1) return ms ? `${(ms * 1000).toFixed(0)} µs` : '0 ms'
  if (ms < 1000) return `${ms < 10 && ms % 1 ? ms.toFixed(1) : ms.toFixed(0)} ms`
  const seconds = ms / 1000
  if (seconds < 120) return `${seconds < 10 && seconds % 1 ? seconds.toFixed(1) : seconds.toFixed(0)} s`
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`
}

export const ago = (ms) => (Date.now() - ms < 1000 ? 'now' : `${duration(Math.floor((Date.now() - ms) / 1000) * 1000)} ago`)

/** The time of day, and the day unless it is today. */
export function time(ms, isExact = true) {
  const at = new Date(ms)
  const fraction = isExact ? `.${String(Math.floor(ms) % 1000).padStart(3, '0')}` : ''
  const isToday = at.toDateString() === new Date().toDateString()
  return `${isToday ? '' : `${day.format(at)} `}${clock.format(at)}${fraction}`
}

export const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? '' : '.'}`

export const timeOf = (id) => Number(id.split('-')[0])

/** A client may choose a stream's IDs, such as `1-0` or `1541815603606036480-0`, and those IDs are not times. */
export const isTime = (ms) => ms > Date.UTC(2000) && ms < Date.now() + 86_400_000

export const timeOrId = (id) => (isTime(timeOf(id)) ? time(timeOf(id)) : id)

/** The id behind this one; of a mere time, the first of the next millisecond. */
export const after = (id) => id.replace(/\d+$/, (last) => String(BigInt(last) + 1n))

/** The API writes `2` for a node, and `2/worker-1` for a gateway there. */
export const processName = (name) => name.replace(/^(\d+)\/(.*)/s, '$2 of $1').replace(/(^| of )(\d+)$/, '$1node $2')

export const processNames = (names) => names.slice(0, NAMED).map(processName).join(', ') + (names.length > NAMED ? ` and ${names.length - NAMED} more` : '')
