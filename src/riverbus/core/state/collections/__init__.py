"""Hashes, sets, sorted sets and lists. access.py and common.py have what their commands share."""
