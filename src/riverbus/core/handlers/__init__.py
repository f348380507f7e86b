"""The Redis command handlers, with one module per command family. `table.py` maps each command to its handler."""
