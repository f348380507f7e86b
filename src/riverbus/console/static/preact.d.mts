// The types of preact.mjs, for `make check-js`.
export * from 'preact'
