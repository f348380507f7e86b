"""Implements the keyspace: strings, expiry, and the commands that work on keys of any type."""
