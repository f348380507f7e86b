"""Implements Redis streams and their consumer groups."""
