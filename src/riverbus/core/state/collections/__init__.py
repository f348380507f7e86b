"""Implements hashes, sets, sorted sets and lists, with their shared code in common.py."""
