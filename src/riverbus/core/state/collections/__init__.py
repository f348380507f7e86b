"""Hashes, sets, sorted sets and lists. common.py has what their commands share."""
