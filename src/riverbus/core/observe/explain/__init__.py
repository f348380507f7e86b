"""Finds out where a message went, for `riverbus explain`. It reads the journals of all nodes."""
