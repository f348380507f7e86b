"""Keeps backups in a folder or an S3 bucket: compressed, verified, optionally encrypted, and expired by age and room.

Every function blocks, so none runs in a node's process. Start with store.py. docs/reference/backups.md has the rules.
"""
