"""A node's scheduled backups: when one is due, the process that stores it, and what became of it."""
