"""Drafts: copy-on-write working copies of the keyspace, on which scripts and transactions run before taking effect."""
