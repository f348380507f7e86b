"""Maintains a node's on-disk history. None of this work is replicated, and maintenance.py coordinates it."""
