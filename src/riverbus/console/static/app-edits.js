// The unsaved edits of each app's settings, and how they are combined with changes that someone else has saved meanwhile.
//
// Edits are kept until they are saved or discarded, so they survive a visit to any other view.

const byApp = new Map()

addEventListener('beforeunload', (event) => {
  if ([...byApp.values()].some((edits) => edits.names.length)) event.preventDefault()
})

export function editsOf(id) {
  if (!byApp.has(id)) byApp.set(id, new Edits())
  return byApp.get(id)
}

/** A setting's value as it is typed. */
export function textOf(value) {
  if (Array.isArray(value)) return value.map(textOf).join(', ')
  return value && typeof value === 'object' ? JSON.stringify(value) : String(value ?? '')
}

export const listOf = (typed) => textOf(typed).split(/[\s,]+/).filter(Boolean)

class Edits {
  values = {} // as they were typed
  originals = {} // for each of `values`, the saved value on which it is based
  #rebased = new Set()

  get names() {
    return Object.keys(this.values)
  }

  change(name, typed, settings) {
    if (!(name in this.values)) this.originals[name] = settings[name]
    this.values[name] = typed
  }

  discard(names = this.names) {
    for (const name of names) {
      delete this.values[name]
      delete this.originals[name]
      this.#rebased.delete(name)
    }
  }

  /** Forgets the values that were `sent`. What was typed since then is based on the resulting `settings`. */
  saved(sent, settings) {
    for (const name of this.names.filter((each) => each in sent)) {
      const typed = this.values[name]
      this.discard([name])
      if (typed !== sent[name]) this.change(name, typed, settings)
    }
  }

  /** True if someone else has changed this setting since it was first edited here. */
  hasConflict(name, settings) {
    return this.#rebased.has(name) || this.#isOutdated(name, settings)
  }

  /** Applies the edits to the current `settings`. Returns the names of the edited settings that someone else has changed. */
  rebase(settings) {
    const names = this.names.filter((name) => this.#isOutdated(name, settings))
    for (const name of names) {
      const merge = name === 'webhooks' ? mergedWebhooks : merged
      this.values[name] = merge(this.originals[name], this.values[name], settings[name])
      this.originals[name] = settings[name]
      this.#rebased.add(name)
    }
    return names
  }

  #isOutdated(name, settings) {
    return name in this.values && !isSame(this.originals[name], settings[name])
  }
}

const isSame = (one, other) => textOf(one) === textOf(other)

/** Combines two changes of the value `base`. A list receives the additions and removals of both. Otherwise ours wins. */
function merged(base, ours, theirs) {
  if (isSame(ours, base)) return theirs
  if (!Array.isArray(theirs)) return ours
  const [before, typed] = [base, ours].map((list) => new Set(listOf(list)))
  const both = new Set(theirs).difference(before.difference(typed)).union(typed.difference(before))
  return both.size ? [...both] : ours // an empty list has a meaning that neither may have chosen, such as all origins
}

/** Merges each webhook field by field. A webhook that one side has deleted stays if the other side has changed it. */
function mergedWebhooks(base, ours, theirs) {
  const [ourPlaces, theirPlaces] = [ours, theirs].map((hooks) => placesIn(base, hooks))
  const kept = theirs.flatMap((hook, at) => {
    const original = base[theirPlaces[at]]
    if (!original) return [hook]
    const own = ours[ourPlaces.indexOf(theirPlaces[at])]
    if (!own) return isSame(hook, original) ? [] : [hook]
    if (new Set([original.url, own.url, hook.url]).size === 3) return [hook, own] // each side has put another webhook here
    return [Object.fromEntries(Object.keys(hook).map((field) => [field, merged(original[field], own[field], hook[field])]))]
  })
  const isOnlyOurs = (hook, at) => ourPlaces[at] < 0 || (!theirPlaces.includes(ourPlaces[at]) && !isSame(hook, base[ourPlaces[at]]))
  return [...kept, ...ours.filter(isOnlyOurs).filter((hook) => !kept.some((other) => isSame(hook, other)))]
}

/** Returns each hook's index in `base`, or -1 if it is new. Webhooks have no IDs, so the closest likeness decides. */
function placesIn(base, hooks) {
  const places = hooks.map(() => -1)
  const likenesses = [isSame, (one, other) => one.url === other.url, (one, other) => base.indexOf(one) === hooks.indexOf(other)]
  for (const isAlike of likenesses) {
    hooks.forEach((hook, at) => {
      if (places[at] < 0) places[at] = base.findIndex((original, index) => !places.includes(index) && isAlike(original, hook))
    })
  }
  return places
}
