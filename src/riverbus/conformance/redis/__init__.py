"""Checks of servers that speak RESP. A file has the checks of a family, or of a few related ones."""
