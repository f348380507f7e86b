"""Stores, reads and drops the messages of channels."""
