/** What a channel is told of events that it does not keep any more: those after one id, up to another. */
export interface Gap {
  after: string
  until: string
}

/** Makes a `Pusher` go on where it was when its connection is lost. Returns the same object. See resume.js. */
export function resumable<P extends object>(pusher: P): P
