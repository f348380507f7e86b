"""Hashes, sets, sorted sets and lists. access.py and reading.py have what their commands share."""
