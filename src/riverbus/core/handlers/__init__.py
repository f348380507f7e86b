"""Carries out each command for its client. Each family of commands has a file; `table.py` lists them all."""
